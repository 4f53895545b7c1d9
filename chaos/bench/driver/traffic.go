package driver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

const (
	// RouterTimeout is the routers' default timeout for one attempt. A query may take twice that.
	RouterTimeout = 250 * time.Millisecond
	// ProbeTimeout limits a probe, and a request through a router.
	ProbeTimeout = 3 * time.Second
	// StaleBound is the age that docs/guarantees.md allows an unmarked score while node processes exit.
	StaleBound = 3250 * time.Millisecond

	// paceInterval separates two bursts of what has become due. Each burst wakes every node.
	paceInterval = 10 * time.Millisecond
	// maxTraces bounds the wrong scores that a sample describes, because the fleet waits meanwhile.
	maxTraces = 8
	// These bound the queries and the requests in flight, so that a machine that falls behind recovers. Further ones count as failed.
	maxDemandInFlight, maxRouting = 6000, 256
)

// Load is what the fleet and the clients send. Rates are per second.
type Load struct {
	Mbit float64 // of event payloads
	// Prompts are requests that the engines serve, with their decode batches. They come on top of Mbit.
	Prompts float64
	// Probes ask the ready nodes for one worker's latest, older or evicted request.
	Probes float64
	// Unrestricted has every fifth probe ask for all workers.
	Unrestricted bool
	// Demand is the queries that Client sends. They ask for all workers, and do not wait for each other.
	Demand float64
	Client Client
	// Requests go through the proxy, which queries the nodes for each. They need Traffic.StartProxy.
	Requests float64
	// MaxRequestTokens cuts the prompts of those requests; 0 = unlimited.
	MaxRequestTokens int
	// Bound is the age up to which a score counts as exact.
	Bound time.Duration
}

// A Client asks for the scores of all workers, and returns that of one. It is safe for concurrent use.
type Client func(ctx context.Context, tokens []uint32, worker api.ID) (Reply, error)

// Reply is what a Client has received.
type Reply struct {
	Scored, Marked bool
	Score          int // in tokens, or UnknownScore
}

// UnknownScore is the score of a Client that cannot see it.
const UnknownScore = -1

// Traffic plays a fleet and checked queries in an open loop, and records a timeline. One goroutine calls its methods.
type Traffic struct {
	*Cluster
	Shape    pacedfleet.Config // with its defaults
	Timeline Timeline
	// CacheSeconds makes the workers' caches hold that much of the highest load so far; 0 = they keep their size.
	CacheSeconds int

	out     io.Writer
	proxy   *Router
	events  []string // since the last sample
	counted counters // at the last sample

	mu                      sync.Mutex // guards the fields below
	fleet                   *pacedfleet.Fleet
	random                  *rand.Rand
	load                    Load
	probes                  int
	routing, demandInFlight int
	next                    Sample // the results since the last sample
	// current says for each probed worker whether all probes of its latest request were exact.
	current map[int]bool
}

// Play subscribes all workers unless Load has, waits until each is credited with the system prompt, and starts the
// loop with a load of zero. From then on, only WithFleet may use the fleet. The timeline is printed to out.
// The fleet needs Config.Libzmq or Config.Replay, and the cluster Config.Watch.
func (f *Fleet) Play(out io.Writer) *Traffic {
	c := f.Cluster
	if !f.registered[0].Load() {
		f.Subscribe(Range(0, f.Workers), f.Announce)
	}
	c.AwaitHolders(f.Query(pacedfleet.SystemPrompt()), f.Workers)
	t := &Traffic{Cluster: c, Shape: f.Config, out: out, fleet: f.Fleet, random: rand.New(rand.NewPCG(f.Seed, 0)), current: map[int]bool{}}
	c.Await("the nodes to be ready", t.allReady)
	c.Background(t.play)
	return t
}

// SetLoad changes the load.
func (t *Traffic) SetLoad(l Load) {
	t.WithFleet(func(f *pacedfleet.Fleet) {
		t.load = l
		f.Capacity = max(f.Capacity, int(float64(t.CacheSeconds)*f.RequestRate(l.Mbit))*f.PromptBlocks/f.Workers)
	})
}

// WithFleet pauses the fleet and calls use. Batches that use publishes come on top of the load.
func (t *Traffic) WithFleet(use func(*pacedfleet.Fleet)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	use(t.fleet)
}

// TakeCurrent returns the share of the probed workers whose latest request always scored exactly since the last call.
func (t *Traffic) TakeCurrent() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer clear(t.current)
	probed := len(t.current)
	maps.DeleteFunc(t.current, func(_ int, current bool) bool { return !current })
	return float64(len(t.current)) / float64(max(1, probed))
}

// play is an open loop: a delay postpones batches and queries, but drops none.
func (t *Traffic) play(s *bench.Scenario) {
	var bytesDue, batchesDue, probesDue, requestsDue, demandDue float64
	for last := time.Now(); s.Err() == nil; time.Sleep(time.Until(last.Add(paceInterval))) {
		ready := t.ready()
		t.mu.Lock()
		elapsed := time.Since(last)
		last = last.Add(elapsed)
		t.next.Stall = max(t.next.Stall, elapsed-paceInterval)
		bytesDue += t.load.Mbit * 1e6 / 8 * elapsed.Seconds()
		for bytesDue > 0 && time.Since(last) < time.Second {
			before := t.fleet.Published().Bytes
			t.fleet.Step()
			bytesDue -= float64(t.fleet.Published().Bytes - before)
		}
		batchesDue += t.load.Prompts * float64(t.Shape.Batches) * elapsed.Seconds()
		if t.load.Prompts == 0 { // a pause drops what a slow generator still owes
			batchesDue = 0
		}
		for ; batchesDue >= 1 && time.Since(last) < time.Second; batchesDue-- {
			t.fleet.Step()
		}
		for probesDue += t.load.Probes * elapsed.Seconds(); probesDue >= 1 && len(ready) > 0; probesDue-- {
			t.beginProbe(ready[t.random.IntN(len(ready))])
		}
		for requestsDue += t.load.Requests * elapsed.Seconds(); requestsDue >= 1; requestsDue-- {
			t.beginRequest()
		}
		for demandDue += t.load.Demand * elapsed.Seconds(); demandDue >= 1; demandDue-- {
			t.beginQuery()
		}
		t.mu.Unlock()
	}
}

// beginProbe asks for the latest request of one worker after another, and every fourth time for an older one.
// Like the other functions that begin a query, it is called with t.mu.
func (t *Traffic) beginProbe(n *Node) {
	worker, back := (t.probes-t.probes/4)%t.Shape.Workers, 0
	if t.probes%4 == 3 {
		back = 1 + t.random.IntN(1000)
	}
	t.probes++
	if p, ok := t.fleet.Probe(worker, time.Now().Add(-t.load.Bound), back); ok {
		go t.probe(n, worker, p, back == 0, t.load.Unrestricted && t.probes%5 == 0)
	}
}

func (t *Traffic) probe(n *Node, worker int, p pacedfleet.Probe, latest, unrestricted bool) {
	id, q := string(t.Shape.ID(worker)), t.Shape.QueryFor(worker, p.Tokens)
	if unrestricted {
		q.Candidates = nil
	}
	ctx, cancel := context.WithTimeout(t, ProbeTimeout)
	defer cancel()
	began := time.Now()
	response, err := n.HTTP.Query(ctx, q)
	took := time.Since(began)

	t.mu.Lock()
	defer t.mu.Unlock()
	scores := &t.next.Scores
	scores.Slowest = max(scores.Slowest, took)
	exact := false
	if err != nil {
		scores.Failed++
		scores.explain("%s: %v", n.Name, err)
	} else {
		score := int(response.Instances[id].GPU)
		order := t.fleet.Compare(p, score)
		exact = order == 0
		scores.add(n.Name, id, response, order, func() string {
			return fmt.Sprintf("%s was asked at %s, and scored %d for worker %s after %v; %s",
				n.Name, began.UTC().Format(pacedfleet.TimeLayout), score, id, took.Round(time.Millisecond), t.fleet.Describe(p))
		})
	}
	if unrestricted {
		scores.Unrestricted++
		if exact && response.Complete() {
			scores.UnrestrictedExact++
		}
	}
	if before, probed := t.current[worker]; latest {
		t.current[worker] = exact && (before || !probed)
	}
}

// beginQuery asks for the latest prompt of some worker.
func (t *Traffic) beginQuery() {
	if t.demandInFlight == maxDemandInFlight {
		t.next.Demand.Failed++
		return
	}
	worker := t.random.IntN(t.Shape.Workers)
	if p, ok := t.fleet.Latest(worker, time.Now().Add(-t.load.Bound)); ok {
		t.demandInFlight++
		go t.query(t.load.Client, t.Shape.ID(worker), p)
	}
}

func (t *Traffic) query(ask Client, worker api.ID, p pacedfleet.Probe) {
	began := time.Now()
	reply, err := ask(t, p.Tokens, worker)
	ended := time.Now()

	t.mu.Lock()
	defer t.mu.Unlock()
	t.demandInFlight--
	demand := &t.next.Demand
	if ended.Sub(began) >= RouterTimeout {
		demand.Late++
	}
	switch {
	case err != nil:
		demand.Failed++
		if t.next.Example == "" {
			t.next.explain("%v", err)
		}
	case !reply.Scored:
		demand.Unscored++
	case reply.Marked:
		demand.Marked++
	case reply.Score != UnknownScore && t.fleet.Compare(p, reply.Score) != 0:
		t.next.explain("worker %s scores %d unmarked", worker, reply.Score)
		t.next.WrongUnmarked++
	default:
		demand.Complete++
		return
	}
	demand.LastIncomplete = ended
}

// beginRequest routes the latest prompt of some worker, and counts the result of the proxy's query.
func (t *Traffic) beginRequest() {
	if t.routing == maxRouting {
		t.next.Failed++
		t.next.explain("proxy: %d requests are in flight", maxRouting)
		return
	}
	p, ok := t.fleet.Probe(t.random.IntN(t.Shape.Workers), time.Now(), 0)
	if !ok {
		return
	}
	prompt := p.Tokens[:min(len(p.Tokens), cmp.Or(t.load.MaxRequestTokens, math.MaxInt))]
	t.routing++
	go func() {
		reply, err := t.ProxyClient()(t, prompt, "")
		t.mu.Lock()
		defer t.mu.Unlock()
		t.routing--
		switch {
		case err != nil || !reply.Scored:
			t.next.Failed++
			t.next.explain("proxy: %v", cmp.Or(err, errors.New("no scores")))
		case reply.Marked:
			t.next.WrongMarked++
			t.next.explain("proxy: marked scores")
		default:
			t.next.Routed++
		}
	}()
}

// StartProxy starts a proxy with default settings that knows only the first node. The fleet needs Config.Serve.
func (t *Traffic) StartProxy() { t.proxy = t.StartRouter(t.Scenario, Proxy, t.Pick(0).URL) }

// ProxyClient sends completions through the proxy.
func (t *Traffic) ProxyClient() Client {
	return func(ctx context.Context, tokens []uint32, _ api.ID) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, ProbeTimeout)
		defer cancel()
		decision, err := t.proxy.Complete(ctx, CompletionBody(tokens))
		return Reply{Scored: decision.Marked() || decision.Basis == scoring.Cache, Marked: decision.Marked(), Score: UnknownScore}, err
	}
}

// RoutersClient queries as the proxy and the picker do.
func (t *Traffic) RoutersClient() Client {
	index := t.RouterClient(RouterTimeout)
	return func(ctx context.Context, tokens []uint32, worker api.ID) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*RouterTimeout)
		defer cancel()
		q := t.Shape.Query(tokens)
		q.Prefixes = true
		scores, err := index.QueryRanks(ctx, q)
		if err != nil {
			return Reply{}, err
		}
		return ReplyOf(scores, worker), nil
	}
}

// PlaceOf returns the position of a worker's rank in a response.
func PlaceOf(scores *api.RankScores, worker api.ID) int {
	place, _ := slices.BinarySearchFunc(scores.Table.Ranks, worker, func(rank api.RankID, id api.ID) int { return cmp.Compare(rank.Instance, id) })
	return place
}

// ScoreIn returns one worker's score in a JSON response. Decoding all of it would cost the load more than the query costs the nodes.
func ScoreIn(response []byte, worker api.ID) int {
	_, rest, _ := bytes.Cut(response, []byte(`"`+worker+`":{"0":`))
	digits, _, _ := bytes.Cut(rest, []byte("}"))
	score, _ := strconv.Atoi(string(digits)) // a worker that is not listed scores 0
	return score
}

// ReplyOf returns what a response says of one worker.
func ReplyOf(scores *api.RankScores, worker api.ID) Reply {
	r, place := Reply{Marked: scores.Partial || scores.Stale}, PlaceOf(scores, worker)
	r.Scored = len(scores.Runs) > 0 || !r.Marked
	for _, run := range scores.Runs {
		if run.First <= place && place < run.End {
			r.Score = int(run.GPU)
		}
	}
	return r
}
