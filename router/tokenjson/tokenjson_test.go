package tokenjson

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
)

func FuzzParse(f *testing.F) {
	for _, seed := range []string{`[]`, ` [7] `, `[0, 1,4294967295]`, `[4294967296]`, `[-1]`, `[1.5]`, `["1"]`, `[[1]]`, `[1,]`, `[1] 2`, `[1`, `,,,`, ``} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := Parse(text)
		if bytes.Contains(text, []byte("null")) || bytes.Contains(text, []byte("-0")) {
			return // encoding/json reads null as zero, and refuses -0
		}
		var want []uint32
		wantErr := json.Unmarshal(text, &want)
		if (err == nil) != (wantErr == nil) || err == nil && !slices.Equal(got, want) {
			t.Errorf("%q: got %v, error %v; encoding/json has %v, error %v", text, got, err, want, wantErr)
		}
	})
}
