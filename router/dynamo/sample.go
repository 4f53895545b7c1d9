package dynamo

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// A dump is costly, so few are requested, and one at a time.
	sampleRanks, promptsPerRank = 4, 25
	maxSampleBlocks             = 1 << 18 // of one rank
	// sampleTimeout limits each step of a comparison, and the age of its sample.
	sampleTimeout = 30 * time.Second
)

// sample has cached prompts of one model. It comes from the workers, so that it favors neither indexer.
type sample struct {
	taken   time.Time
	ranks   []client.Registration
	prompts [][]uint64   // as local hashes
	held    []heldBlocks // by prompt: what the devices held. It lacks a rank whose dump cannot tell.
	failure error        // of the first dump that has failed
}

func (s sample) usable() bool { return len(s.prompts) > 0 && time.Since(s.taken) < sampleTimeout }

// takeSample chooses ranks at random, so that a further attempt can avoid the empty and the busy ones.
func (w *switcher) takeSample(ctx context.Context, fleet *fleet, g indexGroup) (s sample) {
	for _, rank := range fleet.allRanks {
		if rank.Replay != "" && g == (indexGroup{rank.Group, rank.Model}) {
			s.ranks = append(s.ranks, rank)
		}
	}
	rand.Shuffle(len(s.ranks), func(i, j int) { s.ranks[i], s.ranks[j] = s.ranks[j], s.ranks[i] })
	s.ranks = s.ranks[:min(len(s.ranks), sampleRanks)]
	dumps := w.dumps(ctx, s.ranks)
	for _, d := range dumps {
		s.prompts = append(s.prompts, d.cache.prompts()...)
		s.failure = cmp.Or(s.failure, d.failure)
	}
	s.held = heldIn(dumps, s.prompts)
	s.taken = time.Now()
	return s
}

// dump is as much of a rank's cache as has arrived.
type dump struct {
	rank      scoredRank
	cache     cache
	truncated bool
	failure   error
}

func (w *switcher) dumps(ctx context.Context, ranks []client.Registration) (all []dump) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	for _, rank := range ranks {
		all = append(all, w.dump(ctx, rank))
	}
	return all
}

func (w *switcher) dump(ctx context.Context, rank client.Registration) dump {
	worker, _ := catalog.DynamoWorkerID(string(rank.Instance))
	d := dump{rank: scoredRank{worker, rank.Rank}, cache: cache{}}
	handler := plane.RecoveryHandler{
		OnDump: func(uint64) error { return nil },
		OnEvent: func(ev *plane.Event) error {
			d.cache.apply(ev.Batch.Events)
			d.truncated = d.truncated || len(d.cache) == maxSampleBlocks
			return nil
		},
	}
	_, err := w.caller.Call(ctx, plane.Call{
		Address: strings.TrimPrefix(rank.Replay, "tcp://"),
		Path:    rank.DynamoRecoveryPath,
		Body:    plane.RecoveryRequest(worker, rank.Rank, 0),
		Read: func(r *plane.Response) error {
			_, err := r.ReadRecovery(handler)
			return err
		},
	})
	if err != nil {
		d.truncated = true
		d.failure = fmt.Errorf("worker %d: %s", worker, client.Printable(err.Error()))
	}
	return d
}

// heldIn returns the right scores of each prompt, as far as the dumps tell.
func heldIn(dumps []dump, prompts [][]uint64) []heldBlocks {
	held := make([]heldBlocks, len(prompts))
	for i := range held {
		held[i] = heldBlocks{}
	}
	for _, d := range dumps {
		for i, n := range d.cache.match(prompts) {
			if !d.truncated || n == len(prompts[i]) {
				held[i][d.rank] = n
			}
		}
	}
	return held
}

// cache has the blocks on a rank's device, by engine hash. Lower tiers are left out, because their local hashes can
// lack the cache salt, and no frontend then asks for them.
type cache map[uint64]cachedBlock

type cachedBlock struct {
	local, parent uint64
	first         bool // of a prompt, so it has no parent
}

func (c cache) apply(events []event.Event) {
	for _, ev := range events {
		if ev.Tier != indexer.Device {
			continue
		}
		for i, hash := range ev.Hashes {
			switch {
			case ev.Kind == event.Removed:
				delete(c, hash)
			case len(c) < maxSampleBlocks:
				c[hash] = cachedBlock{(*ev.Locals)[i], ev.Parent, !ev.HasParent}
			}
			ev.Parent, ev.HasParent = hash, true
		}
	}
}

// match returns how many leading blocks of each prompt the cache has.
func (c cache) match(prompts [][]uint64) []int {
	hashes := make(map[cachedBlock]uint64, len(c))
	for hash, b := range c {
		hashes[b] = hash
	}
	matched := make([]int, len(prompts))
	for i, prompt := range prompts {
		var parent uint64
		for depth, local := range prompt {
			hash, found := hashes[cachedBlock{local, parent, depth == 0}]
			if !found {
				break
			}
			parent = hash
			matched[i]++
		}
	}
	return matched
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
