package engineapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestReadTokens(t *testing.T) {
	for response, want := range map[string]string{
		`{"count":2,"tokens":[1,2],"token_strs":null}`: "[1 2]",
		`[{"a":[7], "tokens" : [ 3 ] ,"features":"cut`: "[3]",
		`{"tokens":null,"other":[1]}`:                  "[]",
		`{"tokens":[]}`:                                "[]",
		`{"tokens":[[1],[2]]}`:                         "[]",
		`{"tokens":[1,2`:                               "[]",
		`]`:                                            "[]",
	} {
		if tokens, err := readTokens(strings.NewReader(response), `"tokens"`, nil); fmt.Sprint(tokens.IDs) != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %v, %v; want %s", response, tokens, err, want)
		}
	}
}

func TestReadTokensStaysWithinItsMemory(t *testing.T) {
	response := func(tokens int) *strings.Reader {
		return strings.NewReader(`{"tokens":[` + strings.Repeat("123456,", tokens-1) + `1]}`)
	}
	left := 1 << 20
	reserve := func(bytes int) bool { left -= bytes; return left >= 0 }
	if tokens, err := readTokens(response(20000), `"tokens"`, reserve); len(tokens.IDs) != 20000 {
		t.Errorf("within the budget: %d tokens, %v", len(tokens.IDs), err)
	}
	if _, err := readTokens(response(20000), `"tokens"`, reserve); !errors.Is(err, ErrTooManyTokens) {
		t.Errorf("beyond the budget: %v", err)
	}
	if _, err := readTokens(response(2<<20), `"tokens"`, nil); !errors.Is(err, ErrTooManyTokens) {
		t.Errorf("beyond the limit: %v", err)
	}
}

// A client chooses the request ID that precedes the tokens.
func FuzzReadTokens(f *testing.F) {
	f.Add(`"token_ids":[9]`, uint32(5))
	f.Fuzz(func(t *testing.T, id string, token uint32) {
		_, _ = readTokens(strings.NewReader(id), `"token_ids"`, nil)
		quoted, _ := json.Marshal(id)
		response := fmt.Sprintf(`{"request_id":%s,"token_ids":[%d]}`, quoted, token)
		if tokens, err := readTokens(strings.NewReader(response), `"token_ids"`, nil); !slices.Equal(tokens.IDs, []uint32{token}) {
			t.Fatalf("%s: %v, %v", response, tokens, err)
		}
	})
}

const features = `,"features":{"mm_hashes":{"image":["a"],"audio":["b"]},"mm_placeholders":{"image":[{"offset":2,"length":2}],"audio":[{"offset":0,"length":1}]},"kwargs_data":{"image":["cut`

func TestReadMedia(t *testing.T) {
	for rest, want := range map[string]string{
		features: "[{b 0 1} {a 2 2}]", features[:100]: "[]", `,"features":null}`: "[]",
		strings.Replace(features, `["a"]`, `[]`, 1):              "[]",
		strings.Replace(features, `"length":1`, `"length":3`, 1): "[]",
		strings.Replace(features, `"length":2`, `"length":3`, 1): "[]",
	} {
		if got, err := readTokens(strings.NewReader(`{"token_ids":[1,2,3,4]`+rest), `"token_ids"`, nil); err != nil || fmt.Sprint(got.Media) != want {
			t.Errorf("%s: %v, %v; want %s", rest, got, err, want)
		}
	}
}

func FuzzReadMedia(f *testing.F) {
	f.Add([]byte(features))
	f.Fuzz(func(t *testing.T, rest []byte) {
		for _, m := range readMedia(rest, 4) {
			if m.Offset < 0 || m.Offset >= 4 || m.Length > 4-m.Offset {
				t.Fatalf("%+v lies outside the prompt", m)
			}
		}
	})
}
