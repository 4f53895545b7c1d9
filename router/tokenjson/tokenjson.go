// Package tokenjson decodes JSON arrays of token IDs with the parser of /query. Unlike package
// router, it does not depend on the HTTP server.
package tokenjson

import (
	"bytes"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// Parse decodes a JSON array of token IDs. On long prompts it is several times faster than
// encoding/json.
func Parse(text []byte) ([]uint32, error) {
	var tokens []uint32
	if commas := bytes.Count(text, []byte{','}); commas > 0 {
		tokens = make([]uint32, 0, min(commas, len(text)/2)+1)
	}
	v := wire.NewJSON(text)
	tokens, err := v.Tokens(tokens)
	if err != nil {
		return nil, err
	}
	return tokens, v.End()
}
