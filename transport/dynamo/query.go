package dynamo

import (
	"encoding/json"

	"github.com/tinylib/msgp/msgp"
)

// QueryEndpoint is the name under which frontends look for an indexer.
const QueryEndpoint = "kv_indexer_query"

// MaxQueryBlocks limits the hashes of a Query. It allows a prompt of a million tokens at page size 1.
const MaxQueryBlocks = 1 << 20

// Query asks how many leading blocks of a prompt each rank holds.
type Query struct {
	Model      string   `json:"model_name"`
	Hashes     []uint64 `json:"block_hashes"` // local hashes, which include the adapter, salt and images
	DeviceOnly bool     `json:"device_only"`
}

// ParseQuery reads the body of a request. It drops the hashes after MaxQueryBlocks. It may reuse the memory of hashes.
func ParseQuery(request Request, hashes []uint64) (q Query, err error) {
	if request.JSON {
		if err := json.Unmarshal(request.Body, &q); err != nil {
			return Query{}, malformed("%v", err)
		}
		q.Hashes = q.Hashes[:min(len(q.Hashes), MaxQueryBlocks)]
		return q, nil
	}
	r := reader{rest: request.Body}
	for key := range r.fields {
		switch string(key) {
		case "model_name":
			q.Model = string(r.text())
		case "block_hashes":
			q.Hashes = r.firstUints(hashes[:0], MaxQueryBlocks)
		case "device_only":
			q.DeviceOnly = r.bool()
		default:
			r.skip()
		}
	}
	return q, r.err
}

// Rank is the encoded name of a rank in Scores.
type Rank []byte

// NewRank encodes a rank as an array, which frontends accept in place of the larger map.
func NewRank(worker uint64, rank uint32) Rank {
	b := msgp.AppendArrayHeader(msgp.AppendArrayHeader(nil, 2), 2) // the outer array ends with the score
	return msgp.AppendUint32(msgp.AppendUint64(b, worker), rank)
}

// Scores builds the response to a Query. The zero value has no scores.
type Scores struct {
	tiers [len(tierNames)]struct {
		n       uint32
		entries []byte
	}
}

// Reset empties s and keeps its memory.
func (s *Scores) Reset() {
	for i := range s.tiers {
		s.tiers[i].n, s.tiers[i].entries = 0, s.tiers[i].entries[:0]
	}
}

// Add gives ranks the same score: for each tier, the blocks that it adds to the tiers before it. It skips nil ranks.
func (s *Scores) Add(ranks []Rank, blocks [len(tierNames)]uint32) {
	for i, n := range blocks {
		if n == 0 {
			continue
		}
		t := &s.tiers[i]
		var score [5]byte
		width, entries := len(msgp.AppendUint32(score[:0], n)), t.entries
		for _, rank := range ranks {
			if rank != nil {
				end := len(entries) + len(rank) + width
				t.n, entries = t.n+1, append(append(entries, rank...), score[0], score[1], score[2], score[3], score[4])[:end]
			}
		}
		t.entries = entries
	}
}

// Append appends the response.
func (s *Scores) Append(b []byte) []byte {
	list := func(b []byte, key string, tier int) []byte {
		return append(msgp.AppendArrayHeader(msgp.AppendString(b, key), s.tiers[tier].n), s.tiers[tier].entries...)
	}
	b = msgp.AppendMapHeader(msgp.AppendString(msgp.AppendMapHeader(b, 1), "TieredScores"), 2)
	b = list(msgp.AppendMapHeader(msgp.AppendString(b, "device"), 2), "scores", 0)
	b = msgp.AppendArrayHeader(msgp.AppendString(b, "frequencies"), 0)
	lower := uint32(0)
	for _, t := range s.tiers[1:] {
		lower += min(t.n, 1)
	}
	b = msgp.AppendArrayHeader(msgp.AppendString(b, "lower_tier"), lower)
	for i := 1; i < len(s.tiers); i++ {
		if s.tiers[i].n > 0 {
			b = list(msgp.AppendMapHeader(msgp.AppendString(msgp.AppendArrayHeader(b, 2), tierNames[i]), 1), "hits", i)
		}
	}
	return b
}
