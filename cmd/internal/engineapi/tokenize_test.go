package engineapi

import (
	"encoding/json"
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
		if tokens, err := readTokens(strings.NewReader(response), `"tokens"`); fmt.Sprint(tokens) != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %v, %v; want %s", response, tokens, err, want)
		}
	}
}

// A client chooses the request ID that precedes the tokens.
func FuzzReadTokens(f *testing.F) {
	f.Add(`"token_ids":[9]`, uint32(5))
	f.Fuzz(func(t *testing.T, id string, token uint32) {
		_, _ = readTokens(strings.NewReader(id), `"token_ids"`)
		quoted, _ := json.Marshal(id)
		response := fmt.Sprintf(`{"request_id":%s,"token_ids":[%d]}`, quoted, token)
		if tokens, err := readTokens(strings.NewReader(response), `"token_ids"`); !slices.Equal(tokens, []uint32{token}) {
			t.Fatalf("%s: %v, %v", response, tokens, err)
		}
	})
}
