package mockdynamo

import (
	"context"
	"fmt"
	"strings"

	"github.com/tinylib/msgp/msgp"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// Holder is one tier of one rank.
type Holder struct {
	Worker uint64
	Rank   uint32
	Tier   string
}

// Scores has the blocks that each holder adds to the tiers before it. It has no zeros.
type Scores map[Holder]int

// Query encodes a request for scores.
func Query(model string, hashes []uint64) []byte {
	b := msgp.AppendString(begin(make([]byte, 0, 64+len(model)+9*len(hashes)), 3, "model_name"), model)
	b = msgp.AppendArrayHeader(msgp.AppendString(b, "block_hashes"), uint32(len(hashes)))
	for _, h := range hashes {
		b = msgp.AppendUint64(b, h)
	}
	return msgp.AppendBool(msgp.AppendString(b, "device_only"), false)
}

// Ask queries an indexer as Dynamo's frontend does. target is the host:port/path of its record.
func Ask(ctx context.Context, c *dynamo.Caller, target, model string, hashes []uint64) (Scores, error) {
	address, path, _ := strings.Cut(target, "/")
	response, err := c.Call(ctx, dynamo.Call{Address: address, Path: path, Body: Query(model, hashes)})
	if err != nil {
		return nil, err
	}
	return ParseScores(response)
}

// ParseScores reads the response to a query. Like Dynamo, it accepts a struct as a map or as an array.
func ParseScores(response []byte) (Scores, error) {
	type hit struct {
		Rank struct {
			Worker uint64 `msgpack:"worker_id"`
			Rank   uint32 `msgpack:"dp_rank"`
		}
		Blocks int
	}
	var r struct {
		Error  string
		Tiered *struct {
			Device struct {
				Scores []hit `msgpack:"scores"`
			} `msgpack:"device"`
			Lower []struct {
				Tier string
				Of   struct {
					Hits []hit `msgpack:"hits"`
				}
			} `msgpack:"lower_tier"`
		} `msgpack:"TieredScores"`
	}
	if err := msgpack.Unmarshal(response, &r); err != nil || r.Tiered == nil {
		return nil, fmt.Errorf("no scores in the response: %q, %v", r.Error, err)
	}
	scores := Scores{}
	add := func(tier string, hits []hit) {
		for _, h := range hits {
			if h.Blocks > 0 {
				scores[Holder{h.Rank.Worker, h.Rank.Rank, tier}] = h.Blocks
			}
		}
	}
	add("device", r.Tiered.Device.Scores)
	for _, lower := range r.Tiered.Lower {
		add(lower.Tier, lower.Of.Hits)
	}
	return scores, nil
}
