package router

import "github.com/kvcluster/kvcluster/router/internal/wire"

// ParseTokens decodes a JSON array of token IDs with the parser of /query, which is several
// times faster than encoding/json on long prompts.
func ParseTokens(text []byte) ([]uint32, error) {
	v := wire.NewJSON(text)
	tokens, err := v.Tokens(nil)
	if err != nil {
		return nil, err
	}
	return tokens, v.End()
}
