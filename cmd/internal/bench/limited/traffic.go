package limited

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	defaultPromptTokens = 13_600
	// A worker's cache holds cacheSeconds of the highest load so far, and at least minCacheTokens. Other prompts scale that.
	minCacheTokens = 131_072
	cacheSeconds   = 10
	// paceInterval separates two bursts of what has become due. Each burst wakes every node.
	paceInterval = 10 * time.Millisecond
	// maxTraces bounds the wrong scores that a sample describes, because the fleet waits meanwhile.
	maxTraces = 8
)

// Load is what the fleet and the clients send.
type Load struct {
	Mbit    float64 // of event payloads per second
	Queries float64 // per second, spread over the ready nodes; each is a probe
	// Requests per second go through the proxy, which queries the nodes for each.
	Requests float64
	// MaxRequestTokens cuts the prompts of those requests; 0 = unlimited.
	MaxRequestTokens int
	// Demand is the queries per second that Client sends. They ask for all workers, and do not wait for each other.
	Demand float64
	Client Client
	// Unrestricted has every fifth probe ask for all workers.
	Unrestricted bool
	// Bound is the age up to which a score counts as exact.
	Bound time.Duration
}

// traffic is the fleet and the results of the probes. mu guards all fields.
type traffic struct {
	mu      sync.Mutex
	fleet   *pacedfleet.Fleet
	random  *rand.Rand
	load    Load
	probes  int
	routing int           // requests in flight
	scores  Scores        // since the last sample
	stall   time.Duration // the longest delay of a burst since the last sample

	demand         Demand // since the last sample
	demandInFlight int
	// current says for each probed worker whether all probes of its latest request were exact.
	current map[int]bool
}

func (c *Cluster) startTraffic() error {
	fleet, err := pacedfleet.Open(c.ctx, pacedfleet.Config{
		Workers: c.Workers, PageSize: c.PageSize, PromptBlocks: c.promptTokens() / c.PageSize,
		Capacity: minCacheTokens * c.promptTokens() / defaultPromptTokens / c.PageSize,
		Batches:  1 + c.Decodes, Seed: c.Seed, Serve: c.Proxy, Libzmq: &pacedfleet.Libzmq{Host: rig.Hub.IP(), Replay: c.Replay},
		OwnFirstBlocks: c.OwnFirstBlocks,
	})
	if err != nil {
		return err
	}
	index := c.nodes[0].queries
	var registrations errgroup.Group
	registrations.SetLimit(16)
	for i := range c.Workers {
		r := fleet.Registration(i)
		registrations.Go(func() error {
			return c.await("a registration", func() error {
				_, err := index.Register(c.ctx, r)
				return err
			})
		})
	}
	if err := registrations.Wait(); err != nil {
		return err
	}
	announced := 0
	err = c.await("the workers to be credited", func() error {
		for ; announced < c.Workers; announced++ {
			if !fleet.Subscribed(announced) {
				return fmt.Errorf("worker %s has no subscriber", pacedfleet.ID(announced))
			}
			fleet.Announce(announced)
		}
		scores, err := index.Query(c.ctx, client.Query{Model: pacedfleet.Model, Tokens: pacedfleet.SystemPrompt()})
		if err == nil && (len(scores.Instances) < c.Workers || !scores.Complete()) {
			return errors.New("the scores of the system prompt are incomplete")
		}
		return err
	})
	c.traffic = &traffic{fleet: fleet, random: rand.New(rand.NewPCG(c.Seed, 0)), current: map[int]bool{}}
	go c.play()
	return err
}

func (c Config) promptTokens() int { return cmp.Or(c.PromptTokens, defaultPromptTokens) }

// MbitOf estimates the load that some requests per second cause.
func (c Config) MbitOf(requests float64) float64 { return requests / c.requestRate(1) }

// requestRate estimates the requests per second that cause a load.
func (c Config) requestRate(mbit float64) float64 {
	return mbit * 1e6 / 8 / float64(c.promptTokens()/c.PageSize*pacedfleet.BlockBytes(c.PageSize))
}

// OperationRate estimates the block operations per second of a load, once the caches are full.
func (c Config) OperationRate(mbit float64) float64 {
	return 2 * c.requestRate(mbit) * float64(c.promptTokens()) / float64(c.PageSize)
}

// SetLoad changes the load.
func (c *Cluster) SetLoad(l Load) {
	c.WithFleet(func(f *pacedfleet.Fleet) {
		c.traffic.load = l
		f.Capacity = max(f.Capacity, int(cacheSeconds*c.requestRate(l.Mbit))*f.PromptBlocks/c.Workers)
	})
}

// WithFleet pauses the fleet and calls use. Batches that use publishes come on top of the load.
func (c *Cluster) WithFleet(use func(*pacedfleet.Fleet)) {
	c.traffic.mu.Lock()
	defer c.traffic.mu.Unlock()
	use(c.traffic.fleet)
}

// TakeCurrent returns the share of the probed workers whose latest request always scored exactly since the last call.
func (c *Cluster) TakeCurrent() float64 {
	t := c.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	defer clear(t.current)
	n := 0
	for _, current := range t.current {
		if current {
			n++
		}
	}
	return float64(n) / float64(max(1, len(t.current)))
}

// play is an open loop: a delay postpones batches and queries, but drops none.
func (c *Cluster) play() {
	t := c.traffic
	var bytesDue, queriesDue, requestsDue, demandDue float64
	for last := time.Now(); c.ctx.Err() == nil; time.Sleep(time.Until(last.Add(paceInterval))) {
		ready := c.ready()
		t.mu.Lock()
		elapsed := time.Since(last)
		last, t.stall = last.Add(elapsed), max(t.stall, elapsed-paceInterval)
		bytesDue += t.load.Mbit * 1e6 / 8 * elapsed.Seconds()
		for bytesDue > 0 && time.Since(last) < time.Second {
			before := t.fleet.Published().Bytes
			t.fleet.Step()
			bytesDue -= float64(t.fleet.Published().Bytes - before)
		}
		for queriesDue += t.load.Queries * elapsed.Seconds(); queriesDue >= 1 && len(ready) > 0; queriesDue-- {
			// Three probes in four ask for the latest request of one worker after another.
			worker, back := (t.probes-t.probes/4)%c.Workers, 0
			if t.probes%4 == 3 {
				back = 1 + t.random.IntN(1000)
			}
			t.probes++
			if p, ok := t.fleet.Probe(worker, time.Now().Add(-t.load.Bound), back); ok {
				go c.probe(ready[t.random.IntN(len(ready))], worker, p, back == 0, t.load.Unrestricted && t.probes%5 == 0)
			}
		}
		requestsDue += t.load.Requests * elapsed.Seconds()
		for ; requestsDue >= 1; requestsDue-- {
			c.beginRequest()
		}
		demandDue += t.load.Demand * elapsed.Seconds()
		for ; demandDue >= 1; demandDue-- {
			c.beginQuery()
		}
		t.mu.Unlock()
	}
}

func (c *Cluster) probe(n *node, worker int, p pacedfleet.Probe, latest, unrestricted bool) {
	id := pacedfleet.ID(worker)
	q := client.Query{Model: pacedfleet.Model, Tokens: p.Tokens, Candidates: []api.ID{id}}
	if c.PageSize > 2 { // hashes are shorter
		q.Tokens, q.Hashes = nil, c.hashes(p.Tokens)
	}
	if unrestricted {
		q.Candidates = nil
	}
	began := time.Now()
	response, err := n.queries.Query(c.ctx, q)
	took := time.Since(began)

	t := c.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	t.scores.Slowest = max(t.scores.Slowest, took)
	exact := false
	if err != nil {
		t.scores.Failed++
		t.scores.explain("%s: %v", n.name, err)
	} else {
		score := int(response.Instances[string(id)].GPU)
		order := t.fleet.Compare(p, score)
		exact = order == 0
		wrongBefore := t.scores.WrongUnmarked
		t.scores.add(n.name, string(id), response, order)
		if t.scores.WrongUnmarked > wrongBefore {
			t.scores.trace(func() string {
				return fmt.Sprintf("%s was asked at %s, and scored %d for worker %s after %v; %s",
					n.name, began.UTC().Format(pacedfleet.TimeLayout), score, id, took.Round(time.Millisecond), t.fleet.Describe(p))
			})
		}
	}
	if unrestricted {
		if t.scores.Unrestricted++; exact && response.Complete() {
			t.scores.UnrestrictedExact++
		}
	}
	if before, probed := t.current[worker]; latest {
		t.current[worker] = exact && (before || !probed)
	}
}

// add counts a response. order is the result of pacedfleet.Fleet.Compare.
func (s *Scores) add(node, worker string, r *api.Scores, order int) {
	lost := r.EventsLost
	s.Cleared = max(s.Cleared, lost.Ranks)
	switch {
	case !r.Complete():
		if order == 0 {
			s.ExactMarked++
		} else {
			s.WrongMarked++
		}
		s.explain("%s: %s", node, append(r.Missing, "stale")[0])
	case order == 0:
		s.Exact++
	case order < 0 && (lost.Ranks > len(lost.Instances) || slices.Contains(lost.Instances, worker)):
		s.WrongMarked++
		s.explain("%s: events_lost", node)
	default:
		s.explain("%s: worker %s scores %d unmarked, too %s", node, worker, r.Instances[worker].GPU, map[int]string{-1: "low", 1: "high"}[order])
		s.WrongUnmarked++
	}
}

// trace describes the wrong unmarked score that was just counted, unless the sample has enough of them.
func (s *Scores) trace(describe func() string) {
	if s.WrongUnmarked <= maxTraces {
		s.Traces += "\n     WRONG: " + describe()
	}
}

// explain keeps the first wrong unmarked score, or else the latest mark or error.
func (s *Scores) explain(format string, args ...any) {
	if s.WrongUnmarked == 0 {
		s.Example = client.Printable(fmt.Sprintf(format, args...))
	}
}
