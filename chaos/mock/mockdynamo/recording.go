package mockdynamo

import "encoding/json"

// Recording is the format of transport/dynamo/testdata/recording.json: the bytes of one real rank, frontend and indexer.
type Recording struct {
	Records              map[string]json.RawMessage // by path under file discovery
	Tokens               []uint32                   // the latest prompt
	Messages             [][][]byte                 // the frames of the latest messages
	Dump, Events, TooNew []byte                     // recovery responses for no start, the start 1 and a start in the future
	Query                []byte                     // the frontend's frame for Tokens
	Response             []byte                     // all that the indexer sent on the connection for its response
}
