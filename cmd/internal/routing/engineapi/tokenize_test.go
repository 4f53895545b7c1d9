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
		if tokens, err := readTokens(strings.NewReader(response), `"tokens"`, nil); fmt.Sprint(tokens) != want || (err != nil) != (want == "[]") {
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
	if tokens, err := readTokens(response(20000), `"tokens"`, reserve); len(tokens) != 20000 {
		t.Errorf("within the budget: %d tokens, %v", len(tokens), err)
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
		if tokens, err := readTokens(strings.NewReader(response), `"token_ids"`, nil); !slices.Equal(tokens, []uint32{token}) {
			t.Fatalf("%s: %v, %v", response, tokens, err)
		}
	})
}
