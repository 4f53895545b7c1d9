package server

import "github.com/kvcluster/kvcluster/router/tokenjson"

// ParseTokens decodes a JSON array of token IDs with the parser of /query. It is the same as
// [tokenjson.Parse], which programs can import without the server.
func ParseTokens(text []byte) ([]uint32, error) { return tokenjson.Parse(text) }
