package dynamo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/engine"
)

const (
	// A sample comes from the workers, so that it favors neither indexer. A dump is costly, so few are requested,
	// one at a time and once.
	sampleRanks, promptsPerRank = 4, 25
	sampleTimeout               = 30 * time.Second
	askTimeout                  = 5 * time.Second
	// leastShare of the old indexer's blocks must be found by the new one. Caches change between two queries.
	leastShare = 0.9
)

// comparison is how the two sides score the sample of one model.
type comparison struct {
	indexGroup
	skipped              string // why there are no figures
	prompts, equal       int
	blocks, ours, theirs int // of all prompts; and those that the best rank holds, according to each side
}

func (c comparison) String() string {
	name := fmt.Sprintf("%s, model %s", client.Printable(c.group), client.Printable(c.model))
	if c.skipped != "" {
		return name + ": scores were not compared, because " + c.skipped
	}
	return fmt.Sprintf("%s: %d of %d cached prompts have equal scores; of their %d blocks, kvcluster finds %d and Dynamo's indexer %d",
		name, c.equal, c.prompts, c.blocks, c.ours, c.theirs)
}

func (c comparison) loses(back bool) bool {
	from, to := c.theirs, c.ours
	if back {
		from, to = to, from
	}
	return float64(to) < leastShare*float64(from)
}

// compare takes each side's processes in turn, as a frontend does. A failed query counts as no scores.
func (w *switcher) compare(ctx context.Context, fleet *fleet, g indexGroup, ours, theirs []entry) comparison {
	if len(ours) == 0 || len(theirs) == 0 {
		return comparison{indexGroup: g, skipped: "only one side serves it"}
	}
	if _, taken := w.samples[g]; !taken {
		w.samples[g] = w.sample(ctx, fleet, g)
	}
	c := comparison{indexGroup: g}
	if len(w.samples[g]) == 0 {
		c.skipped = "no worker supplied a cached prompt"
	}
	began := time.Now()
	for i, prompt := range w.samples[g] {
		a, ourErr := w.ask(ctx, ours[i%len(ours)], g.model, prompt)
		b, theirErr := w.ask(ctx, theirs[i%len(theirs)], g.model, prompt)
		c.prompts, c.blocks, c.ours, c.theirs = c.prompts+1, c.blocks+len(prompt), c.ours+a.best(), c.theirs+b.best()
		if cmp.Or(ourErr, theirErr) == nil && maps.Equal(a, b) {
			c.equal++
		}
		if time.Since(began) > sampleTimeout {
			break
		}
	}
	return c
}

// sample returns the local hashes of prompts that some of the model's ranks hold.
func (w *switcher) sample(ctx context.Context, fleet *fleet, g indexGroup) (prompts [][]uint64) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	asked := 0
	for _, rank := range fleet.allRanks {
		if asked < sampleRanks && rank.Replay != "" && g == (indexGroup{rank.Group, rank.Model}) {
			asked++
			prompts = append(prompts, w.dump(ctx, rank).prompts()...)
		}
	}
	return prompts
}

// dump returns as much as arrives. A busy worker may refuse, which only makes the sample smaller.
func (w *switcher) dump(ctx context.Context, rank client.Registration) cache {
	worker, _ := catalog.DynamoWorkerID(string(rank.Instance))
	c := cache{}
	handler := plane.RecoveryHandler{OnDump: func(uint64) error { return nil }, OnEvent: func(ev *plane.Event) error { c.apply(ev.Batch.Events); return nil }}
	_, _ = w.caller.Call(ctx, plane.Call{
		Address: strings.TrimPrefix(rank.Replay, "tcp://"), Path: rank.DynamoRecoveryPath, Body: plane.RecoveryRequest(worker, rank.Rank, 0),
		Read: func(r *plane.Response) error { _, err := r.ReadRecovery(handler); return err },
	})
	return c
}

// cache has up to maxQueryBlocks of a worker's blocks, by engine hash.
type cache map[uint64]cachedBlock

type cachedBlock struct {
	local, parent uint64
	first         bool // of a prompt, so it has no parent
}

func (c cache) apply(events []engine.Event) {
	for _, ev := range events {
		for i, hash := range ev.Hashes {
			switch {
			case ev.Kind == engine.Removed:
				delete(c, hash)
			case len(c) < maxQueryBlocks:
				c[hash] = cachedBlock{(*ev.Locals)[i], ev.Parent, !ev.HasParent}
			}
			ev.Parent, ev.HasParent = hash, true
		}
	}
}

// prompts returns the paths to some leaves. It walks down from the first blocks, and so meets no orphan or cycle.
func (c cache) prompts() (prompts [][]uint64) {
	var open []uint64
	children := map[uint64][]uint64{}
	for hash, b := range c {
		if b.first {
			open = append(open, hash)
		} else {
			children[b.parent] = append(children[b.parent], hash)
		}
	}
	for len(open) > 0 && len(prompts) < promptsPerRank {
		leaf := open[0]
		for open = open[1:]; len(children[leaf]) > 0; leaf = children[leaf][0] {
			open = append(open, children[leaf][1:]...)
		}
		prompt := []uint64{c[leaf].local}
		for b := c[leaf]; !b.first; b = c[b.parent] {
			prompt = append(prompt, c[b.parent].local)
		}
		slices.Reverse(prompt)
		prompts = append(prompts, prompt)
	}
	return prompts
}

type scoredRank struct {
	Worker uint64 `msgpack:"worker_id"`
	Rank   uint32 `msgpack:"dp_rank"`
}

// heldBlocks has the leading blocks of a prompt that each rank holds in any tier. It has no zeros.
type heldBlocks map[scoredRank]int

func (h heldBlocks) best() (most int) {
	for _, n := range h {
		most = max(most, n)
	}
	return most
}

// ask queries an indexer as a frontend does.
func (w *switcher) ask(ctx context.Context, indexer entry, model string, hashes []uint64) (heldBlocks, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	address, path, _ := strings.Cut(indexer.Transport.TCP, "/")
	body, _ := msgpack.Marshal(map[string]any{"model_name": model, "block_hashes": append([]uint64{}, hashes...), "device_only": false})
	response, err := w.caller.Call(ctx, plane.Call{Address: address, Path: path, Body: body})
	type hit struct {
		Rank   scoredRank
		Blocks uint32
	}
	type tier struct {
		Scores []hit `msgpack:"scores"`
		Hits   []hit `msgpack:"hits"`
	}
	var r struct {
		Error        string
		TieredScores *struct {
			Device tier `msgpack:"device"`
			Lower  []struct {
				Name string
				Tier tier
			} `msgpack:"lower_tier"`
		}
	}
	if err == nil {
		err = msgpack.Unmarshal(response, &r)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot query the indexer at %.80q: %s", address, client.Printable(err.Error()))
	}
	if r.TieredScores == nil {
		return nil, fmt.Errorf("the indexer at %.80q %w %.80q: %.200q", address, errRefused, model, r.Error)
	}
	held, hits := heldBlocks{}, r.TieredScores.Device.Scores
	for _, lower := range r.TieredScores.Lower {
		hits = append(hits, lower.Tier.Hits...)
	}
	for _, h := range hits {
		if h.Blocks > 0 {
			held[h.Rank] += int(h.Blocks)
		}
	}
	return held, nil
}
