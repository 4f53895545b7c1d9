package scan

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func screened(text []byte, size int) Findings {
	var b Screen
	for chunk := range slices.Chunk(text, size) {
		_, _ = b.Write(chunk) // never fails
	}
	return b.Findings
}

// Whatever a parser reads as a peer or a key is found, in chunks of any size.
func FuzzScreen(f *testing.F) {
	for _, seed := range []string{
		`{"a":"\\","bootstrap_host":"a"}`, `{"kv_transfer_params":{"lmcache.a":1,"remote_host":[]}}`, "\n{\"extra\\u005fkey\":[\"a\"]}", "{\x00}\x00", `{}`,
	} {
		f.Add([]byte(seed), uint8(0))
	}
	f.Fuzz(func(t *testing.T, text []byte, size uint8) {
		found := screened(text, len(text)+1)
		if split := screened(text, int(size)+1); split != found {
			t.Fatalf("whole %+v, in chunks %+v", found, split)
		}
		var parsed struct {
			Host     any `json:"bootstrap_host"`
			Key      any `json:"extra_key"`
			Transfer struct {
				Host any `json:"remote_host"`
			} `json:"kv_transfer_params"`
		}
		if json.Unmarshal(text, &parsed) != nil {
			return
		}
		set := func(value any) bool { return value != nil && value != false }
		namesPeer := set(parsed.Host) || set(parsed.Transfer.Host)
		hasKey := set(parsed.Key) && parsed.Key != ""
		if found.Wide || namesPeer && found.Peer == "" || hasKey && !found.ExtraKey {
			t.Fatalf("found %+v in %s", found, text)
		}
	})
}

func TestFullyEscapedKeysAreFound(t *testing.T) {
	for _, field := range slices.Concat(peerFields, connectorFields) {
		var key strings.Builder
		for _, c := range []byte(field) {
			key.WriteString(`\u00` + string("0123456789abcdef"[c>>4]) + string("0123456789abcdef"[c&15]))
		}
		if found := screened([]byte(`{"`+key.String()+`":1}`), 7); found.Peer != field {
			t.Errorf("%s: %+v", field, found)
		}
	}
}

func BenchmarkScreen(b *testing.B) {
	body := []byte(`{"model":"m","messages":[` + strings.Repeat(`{"role":"user","content":"`+strings.Repeat(`Some \"text\" of a line.\n`, 80)+`"},`, 16) + `{}]}`)
	b.SetBytes(int64(len(body)))
	for b.Loop() {
		screened(body, len(body))
	}
}
