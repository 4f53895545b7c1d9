package dynamo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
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
