package dynamo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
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

// leastShare of the old indexer's blocks must be found by the new one. Caches change between two queries.
const leastShare = 0.9

// comparison is how the two sides score the sample of one model.
type comparison struct {
	indexGroup
	skipped         string // why there are no figures
	sample          sample
	prompts, blocks int // that were queried
	equal           int // prompts with equal scores
	ours, theirs    results
	disputes        []int // the prompts that both sides have scored, but differently
	settled         bool  // the workers were asked about the disputes
	undecided       int   // disputes that the workers' caches cannot settle
}

// results is one side of a comparison.
type results struct {
	name       string
	processes  []entry         // none = it does not serve the model
	scores     []scores        // by prompt; the zero value for a failed query
	roundTrips []time.Duration // of the other queries
	found      int             // blocks that the best rank holds, over all prompts
	right      int             // disputes in which the workers' caches confirm its scores
}

// compare takes each side's processes in turn, as a frontend does. A failed query counts as no scores.
func (w *switcher) compare(ctx context.Context, fleet *fleet, g indexGroup, ours, theirs []entry) comparison {
	if !w.samples[g].usable() {
		w.samples[g] = w.takeSample(ctx, fleet, g)
	}
	c := comparison{
		indexGroup: g,
		sample:     w.samples[g],
		ours:       results{name: "kvcluster", processes: ours},
		theirs:     results{name: "Dynamo's indexer", processes: theirs},
	}
	if len(c.sample.prompts) == 0 {
		c.skipped = "no worker supplied a cached prompt"
		if c.sample.failure != nil {
			c.skipped += fmt.Sprintf(" (%v)", c.sample.failure)
		}
	}
	sides := c.sides()
	began := time.Now()
	for i, prompt := range c.sample.prompts {
		c.prompts++
		c.blocks += len(prompt)
		responses := 0
		slices.Reverse(sides) // so that neither always goes first
		for _, side := range sides {
			s, err := ask(ctx, &w.caller, side.processes[i%len(side.processes)], g.model, prompt)
			side.scores = append(side.scores, s)
			side.found += min(s.anyTier.best(), len(prompt))
			if err == nil {
				side.roundTrips = append(side.roundTrips, s.roundTrip)
				responses++
			}
		}
		switch {
		case responses < 2:
		case c.ours.scores[i].equal(c.theirs.scores[i]):
			c.equal++
		default:
			c.disputes = append(c.disputes, i)
		}
		if time.Since(began) > sampleTimeout {
			break
		}
	}
	return c
}

func (s scores) equal(other scores) bool {
	return maps.Equal(s.device, other.device) && maps.Equal(s.anyTier, other.anyTier)
}

// sides returns those that serve the model.
func (c *comparison) sides() []*results {
	return slices.DeleteFunc([]*results{&c.ours, &c.theirs}, func(r *results) bool { return len(r.processes) == 0 })
}

// settleDisputes dumps the sampled ranks again. A cache decides only if it had the same blocks of the prompt before
// and after the queries.
func (w *switcher) settleDisputes(ctx context.Context, c *comparison) {
	if len(c.disputes) > 0 {
		c.settle(heldIn(w.dumps(ctx, c.sample.ranks), c.sample.prompts))
	}
}

func (c *comparison) settle(after []heldBlocks) {
	c.settled = true
	for _, i := range c.disputes {
		truth := heldBlocks{} // of the disputed ranks
		for rank, before := range c.sample.held[i] {
			now, known := after[i][rank]
			if known && now == before && c.ours.scores[i].device[rank] != c.theirs.scores[i].device[rank] {
				truth[rank] = now
			}
		}
		switch {
		case len(truth) == 0:
			c.undecided++
		case truth.confirms(c.ours.scores[i]):
			c.ours.right++
		case truth.confirms(c.theirs.scores[i]):
			c.theirs.right++
		}
	}
}

func (h heldBlocks) confirms(s scores) bool {
	for rank, blocks := range h {
		if s.device[rank] != blocks {
			return false
		}
	}
	return true
}

// verdict returns why the comparison does not justify a switch. If the old side finds nothing, the new one is measured
// against the workers' caches.
func (c comparison) verdict(back bool) error {
	from, to := c.theirs, c.ours
	if back {
		from, to = to, from
	}
	switch {
	case c.prompts == 0:
		return fmt.Errorf("model %.80q has no sample; send it some requests, check that its workers can connect to this host, or use --force", c.model)
	case float64(to.found) < leastShare*float64(from.found):
		return fmt.Errorf("the scores of model %.80q would fall; let the indexer catch up, or use --force", c.model)
	case from.found == 0 && float64(to.found) < leastShare*float64(c.blocks):
		return fmt.Errorf("%s lacks cached blocks of model %.80q; let it catch up, or use --force", to.name, c.model)
	}
	return nil
}

func (c comparison) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s, model %s: ", client.Printable(c.group), client.Printable(c.model))
	sides := c.sides()
	switch {
	case c.skipped != "":
		return b.String() + "scores were not compared, because " + c.skipped
	case len(sides) == 1:
		fmt.Fprintf(&b, "only %s responds; it finds %d of the %d blocks of %d cached prompts", sides[0].name, sides[0].found, c.blocks, c.prompts)
	default:
		fmt.Fprintf(&b, "%d of %d cached prompts have equal scores; of their %d blocks, kvcluster finds %d and Dynamo's indexer %d",
			c.equal, c.prompts, c.blocks, c.ours.found, c.theirs.found)
	}
	if c.settled {
		fmt.Fprintf(&b, "\n  Where they differ, the workers' caches confirm kvcluster for %d, Dynamo's indexer for %d and neither for %d, and cannot tell for %d",
			c.ours.right, c.theirs.right, len(c.disputes)-c.ours.right-c.theirs.right-c.undecided, c.undecided)
	}
	for _, side := range sides {
		times := slices.Sorted(slices.Values(side.roundTrips))
		if len(times) > 0 {
			fmt.Fprintf(&b, "\n  Round trip to %s: median %.2f ms, slowest %.2f ms", side.name, 1000*times[len(times)/2].Seconds(), 1000*slices.Max(times).Seconds())
		}
		if len(times) < c.prompts {
			fmt.Fprintf(&b, "\n  Failed queries to %s: %d", side.name, c.prompts-len(times))
		}
	}
	return b.String()
}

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
