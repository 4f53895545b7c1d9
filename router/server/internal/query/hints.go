package query

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Hints are the blocks of a peer's dump, which no stream has confirmed. They are immutable.
type Hints map[RankID]*PeerRank

// applyHints continues each rank's tier walk through its hints, and records the ranks that gained.
func (s *Scorer) applyHints(hints Hints, kind PromptKind, path []uint64) {
	if kind != SequenceHashes {
		s.keys = blockhash.AppendSequence(s.keys[:0], path)
		path = s.keys
	}
	roster := s.found.Roster
	for p := range Place(len(roster.Ranks)) {
		rank := hints[RankID{Instance: roster.workerAt(p).Instance, Rank: roster.Ranks[p].Number}]
		if rank == nil || roster.rankAt(p).Condition == catalog.Dead {
			continue
		}
		if rank.Group != roster.Group.Key || rank.BlockSize != roster.Group.BlockSize {
			continue
		}
		confirmed := *s.found.Score(p)
		if d := continueWalk(confirmed, rank, path); d != confirmed {
			s.found.raise(p, &d)
			s.hinted = append(s.hinted, p)
		}
	}
}

func continueWalk(d Depths, rank *PeerRank, sequence []uint64) Depths {
	depth := uint32(0)
	for tier := range indexer.Tier(indexer.NumTiers) {
		depth = max(depth, d[tier])
		for int(depth) < len(sequence) && rank.Held[sequence[depth]].Has(tier) {
			depth++
		}
		d[tier] = depth
	}
	return d
}

// RankID identifies one rank of a worker.
type RankID struct {
	Instance string
	Rank     uint32
}

// PeerRank is what one rank held when the dump was taken.
type PeerRank struct {
	Group     catalog.GroupKey
	BlockSize uint32
	Held      map[uint64]indexer.TierMask // by sequence hash

	paths   map[uint64]uint64        // engine hash to sequence hash, while reading
	waiting map[uint64][]dumpedStore // by the engine hash of the missing parent, while reading
}

// PeerDump is a parsed dump.
type PeerDump struct {
	Ranks  map[RankID]*PeerRank
	Blocks int      // including those without a parent, which are not in Held
	Failed []string // groups that the peer could dump only in part
}

type dumpedStore struct {
	tier   indexer.Tier
	Parent *uint64 `json:"parent_hash"`
	Blocks []struct {
		Engine uint64 `json:"block_hash"`
		Local  uint64 `json:"tokens_hash"`
	} `json:"blocks"`
}

type dumpedEvent struct {
	Worker api.ID `json:"worker_id"`
	Tier   string `json:"storage_tier"`
	Event  struct {
		Rank uint32 `json:"dp_rank"`
		Data struct {
			Stored *dumpedStore `json:"stored"`
		} `json:"data"`
	} `json:"event"`
}

var dumpedTiers = map[string]indexer.Tier{
	"":            indexer.Device,
	"device":      indexer.Device,
	"host_pinned": indexer.Host,
	"disk":        indexer.Disk,
	"external":    indexer.External,
}

// ReadPeerDump parses the /dump of Dynamo's indexer or of another node, one event at a time. Events may come in any
// order, and may have at most maxBlocks blocks.
func ReadPeerDump(in io.Reader, maxBlocks int) (*PeerDump, error) {
	d := &PeerDump{Ranks: map[RankID]*PeerRank{}}
	dec := json.NewDecoder(in)
	err := eachMember(dec, func(key string) error { return d.readGroup(dec, key, maxBlocks) })
	if err != nil {
		return nil, fmt.Errorf("read dump at byte %d: %w", dec.InputOffset(), err)
	}
	return d, nil
}

func (d *PeerDump) readGroup(dec *json.Decoder, key string, maxBlocks int) error {
	// Dynamo names the group only in the key. Model names contain colons more often than groups do.
	var group catalog.GroupKey
	if i := strings.LastIndexByte(key, ':'); i >= 0 {
		group = catalog.GroupKey{Model: key[:i], RoutingGroup: key[i+1:]}
	}
	var blockSize uint32
	ranks := map[RankID]*PeerRank{}
	err := eachMember(dec, func(name string) error {
		switch name {
		case "block_size":
			return dec.Decode(&blockSize)
		case "model_name":
			return dec.Decode(&group.Model)
		case "routing_group":
			return dec.Decode(&group.RoutingGroup)
		case "events":
			return enclosed(dec, '[', func() error { return d.readEvent(dec, ranks, maxBlocks) })
		case "error":
			d.Failed = append(d.Failed, key)
		}
		return dec.Decode(new(json.RawMessage))
	})
	for id, r := range ranks {
		d.Ranks[id] = &PeerRank{Group: group, BlockSize: blockSize, Held: r.Held}
	}
	return err
}

func (d *PeerDump) readEvent(dec *json.Decoder, ranks map[RankID]*PeerRank, maxBlocks int) error {
	var e dumpedEvent
	if err := dec.Decode(&e); err != nil {
		return err
	}
	tier, known := dumpedTiers[e.Tier]
	s := e.Event.Data.Stored
	if !known || s == nil || len(s.Blocks) == 0 {
		return nil
	}
	d.Blocks += len(s.Blocks)
	if d.Blocks > maxBlocks {
		return fmt.Errorf("more than %d blocks", maxBlocks)
	}
	id := RankID{string(e.Worker), e.Event.Rank}
	if ranks[id] == nil {
		ranks[id] = &PeerRank{Held: map[uint64]indexer.TierMask{}, paths: map[uint64]uint64{}, waiting: map[uint64][]dumpedStore{}}
	}
	s.tier = tier
	ranks[id].add(*s)
	return nil
}

// add places a store, and then the stores that waited for its blocks.
func (r *PeerRank) add(first dumpedStore) {
	for ready := []dumpedStore{first}; len(ready) > 0; {
		s := ready[len(ready)-1]
		ready = ready[:len(ready)-1]
		var path uint64
		if s.Parent != nil {
			var found bool
			path, found = r.paths[*s.Parent]
			if !found {
				r.waiting[*s.Parent] = append(r.waiting[*s.Parent], s)
				continue
			}
		}
		for i, b := range s.Blocks {
			path = blockhash.NextSequence(path, b.Local, i == 0 && s.Parent == nil)
			r.paths[b.Engine] = path
			r.Held[path] |= s.tier.Mask()
			ready = append(ready, r.waiting[b.Engine]...)
			delete(r.waiting, b.Engine)
		}
	}
}

// eachMember calls read for each key of an object, with the decoder before the value.
func eachMember(dec *json.Decoder, read func(key string) error) error {
	return enclosed(dec, '{', func() error {
		key, err := dec.Token()
		if err != nil {
			return err
		}
		return read(fmt.Sprint(key))
	})
}

func enclosed(dec *json.Decoder, open json.Delim, element func() error) error {
	token, err := dec.Token()
	if err == nil && token != open {
		err = fmt.Errorf("expected %v", open)
	}
	for err == nil && dec.More() {
		err = element()
	}
	if err == nil {
		_, err = dec.Token()
	}
	return err
}
