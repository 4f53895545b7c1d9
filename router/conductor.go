package router

import (
	"bytes"
	"net/http"
	"strconv"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
)

// conductorEncoder writes the msgpack response of /query without building maps. Its writes
// go to a bytes.Buffer and cannot fail.
type conductorEncoder struct {
	enc   *msgpack.Encoder
	found *scores
}

func (e conductorEncoder) object(n int) { _ = e.enc.EncodeMapLen(n) }
func (e conductorEncoder) key(k string) { _ = e.enc.EncodeString(k) }

func (e conductorEncoder) tokens(key string, blocks uint32) {
	e.key(key)
	_ = e.enc.EncodeUint(e.found.tokens(blocks))
}

// cumulative is a prefix in the conductor's tier order. Each depth includes the ones before.
type cumulative struct{ device, local, shared, disk uint32 }

// cumulativeOf reorders a tier walk. The index walks disk before the shared pool, so the
// pool counts as cpu_share only if the walk needed no disk block to reach it.
func cumulativeOf(h rankHits) cumulative {
	d := h.walk
	c := cumulative{d[indexer.Device], d[indexer.Host], d[indexer.Host], h.Length}
	if d[indexer.Disk] == d[indexer.Host] {
		c.shared = d[indexer.External]
	}
	// The walk and the prefix are separate reads, and an eviction may come between them.
	return cumulative{min(c.device, c.disk), min(c.local, c.disk), min(c.shared, c.disk), c.disk}
}

const cumulativeFields, perTierFields = 6, 3

// cumulative writes the current field names and the earlier gpu and cpu.
func (e conductorEncoder) cumulative(c cumulative) {
	e.tokens("device", c.device)
	e.tokens("cpu_local", c.local)
	e.tokens("cpu_share", c.shared)
	e.tokens("disk", c.disk)
	e.tokens("gpu", c.device)
	e.tokens("cpu", c.shared)
}

// perTier writes the fields of the JSON conductor, where each tier counts its own blocks.
func (e conductorEncoder) perTier(p indexer.Prefix) {
	e.tokens("GPU", p.Device)
	e.tokens("CPU", p.Host)
	e.tokens("DISK", p.Lower)
}

func (e conductorEncoder) instance(h *instanceHits) {
	var best cumulative
	for _, r := range h.ranks {
		c := cumulativeOf(r)
		best = cumulative{max(best.device, c.device), max(best.local, c.local), max(best.shared, c.shared), max(best.disk, c.disk)}
	}
	byRank := func(value func(key string, r rankHits)) {
		for _, r := range h.ranks {
			value(strconv.FormatUint(uint64(r.rank), 10), r)
		}
	}
	e.key(h.name)
	e.object(4 + cumulativeFields + perTierFields + len(h.ranks))
	e.tokens("longest_matched", h.total.Length)
	e.cumulative(best)
	e.key("dp")
	e.object(len(h.ranks))
	byRank(func(key string, r rankHits) { e.tokens(key, cumulativeOf(r).device) })
	e.key("rank_matches")
	e.object(len(h.ranks))
	byRank(func(key string, r rankHits) {
		e.key(key)
		e.object(cumulativeFields)
		e.cumulative(cumulativeOf(r))
	})
	e.perTier(h.total)
	e.key("DP")
	e.object(len(h.ranks))
	byRank(func(key string, r rankHits) { e.tokens(key, r.Device) })
	byRank(func(key string, r rankHits) {
		e.key(key)
		e.object(perTierFields)
		e.perTier(r.Prefix)
	})
}

// respondInstances responds in Mooncake's msgpack dialect.
func (c *call) respondInstances(list []instanceHits, found *scores) error {
	marks := map[string]any{}
	if found.Partial {
		marks["partial"], marks["missing"] = true, found.Missing
	}
	if found.Stale {
		marks["stale"] = true
		if found.MapAge > 0 {
			marks["map_age_ms"] = found.MapAge.Milliseconds()
		}
	}
	buf := bytes.NewBuffer(c.out[:0])
	e := conductorEncoder{msgpack.NewEncoder(buf), found}
	e.enc.UseCompactInts(true)
	e.object(1 + len(marks))
	e.key("instances")
	e.object(len(list))
	for i := range list {
		e.instance(&list[i])
	}
	for key, value := range marks {
		if err := e.enc.EncodeMulti(key, value); err != nil {
			return err
		}
	}
	c.out = buf.Bytes()
	c.send(http.StatusOK, "application/msgpack", c.out)
	return nil
}
