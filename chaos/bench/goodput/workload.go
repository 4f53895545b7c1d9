package goodput

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

const (
	traceRequests = 4000
	// minRequests keeps the share of timely requests meaningful, and the others bound memory.
	minRequests, maxRequests, maxTokens = 50, 1_000_000, 1 << 22
	// A coding session is cut to this many turns, and each response to this many tokens.
	codingTurns, codingOutput = 20, 4000
	// A turn extends the previous one if they have all but this many tokens in common. The recording counts whole blocks.
	codingSlack = 128
)

type request struct {
	input, output int
	blocks        []uint64 // chained hashes of the full blocks before the last token
	path          []segment
	back          int           // the distance to the request that it extends; 0 = none
	continued     bool          // the next request is its session's next turn
	think         time.Duration // after the previous turn's response, or after its session's start
	forked        bool          // it is the first turn of a further conversation of the same session
	sessionID     uint64        // that its client sends; 0 = none
	samples       int           // 0 = one
	adapter       int           // 0 = none
	skipsCache    bool
	group         int // its index in simulation.groups
}

func (r *request) sequences() int { return max(r.samples, 1) }

type session struct {
	at    float64 // seconds, at a load of one session a second
	first int     // request
	forks []int   // the first requests of its further conversations
}

// script is a workload drawn with one seed. Simulations only read it.
type script struct {
	requests []request
	sessions []session     // of the first group
	loops    map[int][]int // by further group: the first requests of its sessions
	segments int
}

// Workload is traffic and the fleet that serves it. Sessions arrive as a Poisson process, and most
// workloads have one request in each.
type Workload struct {
	Name      string
	Fleet     []enginemodel.Hardware
	Streamed  float64 // the share of the requests whose first tokens a router sees
	Hybrid    bool    // the engines can resume only at checkpoints
	Generated bool    // it stands in for a public trace that was not found
	// HostTokens is the size of each engine's cache in host memory, for which it publishes no events without Pulls.
	HostTokens int
	Pulls      bool // see WithPulls
	Resize     Resize
	PoolTokens int  // the size of a pool that the engines share; 0 = none
	HidesHits  bool // responses do not state their cached tokens
	HidesSlots bool // engines do not state their adapter slots
	Failovers  bool // the index's nodes fail in turn, and its responses are then partial

	guess float64 // where the search for the goodput begins
	draw  func(*rand.Rand) []request
}

func (w *Workload) script(seed uint64) *script {
	random := rand.New(rand.NewPCG(seed, 1))
	s, at := &script{requests: w.draw(random), loops: map[int][]int{}}, 0.0
	s.segments = segmentize(s.requests)
	for i := range s.requests {
		switch {
		case s.requests[i].forked:
			last := &s.sessions[len(s.sessions)-1]
			last.forks = append(last.forks, i)
		case i > 0 && s.requests[i-1].continued:
		case s.requests[i].group > 0:
			s.loops[s.requests[i].group] = append(s.loops[s.requests[i].group], i)
		default:
			at += random.ExpFloat64()
			s.sessions = append(s.sessions, session{at: at, first: i})
		}
	}
	return s
}

// LoadWorkload returns a built-in workload, cut to about a number of requests (0 = its default).
// It generates a stand-in for each public trace that dir lacks.
func LoadWorkload(name, dir string, requests int) (w Workload, err error) {
	dense, sparse := enginemodel.Dense(), enginemodel.Sparse()
	fleet := func(n int, h enginemodel.Hardware) []enginemodel.Hardware {
		return slices.Repeat([]enginemodel.Hardware{h}, n)
	}
	slots := func(n int) enginemodel.Hardware {
		h := dense
		h.Slots = n
		return h
	}
	count := func(standard int) int {
		if requests == 0 {
			return standard
		}
		return max(requests, minRequests)
	}
	w = Workload{Name: name, Streamed: 1}
	if name == "not-streamed" {
		w.Streamed = 0
	}
	if name == "silent-chat" || name == "silent-coding" {
		sparse.KVTokens = dense.KVTokens
		w.HostTokens = 10 * sparse.KVTokens
	}
	pulls := slices.Contains([]string{"host-chat", "host-coding", "hot-documents", "growing", "shrinking"}, name)
	if pulls {
		sparse.KVTokens = dense.KVTokens
	}
	w.Resize = map[string]Resize{"growing": {0.5, 1}, "shrinking": {1, 0.5}}[name]
	if name == "pool-chat" || name == "pool-coding" {
		sparse.KVTokens = dense.KVTokens
		w.PoolTokens = 80 * sparse.KVTokens
	}
	switch name {
	case "conversation", "not-streamed", "silent-chat", "pool-chat", "host-chat":
		w.Fleet, w.guess = fleet(16, sparse), 24
		err = w.readTrace(filepath.Join(dir, "conversation_trace.jsonl"), trace.DefaultGenerate(count(traceRequests)))
	case "two-speeds":
		w.Fleet, w.guess = append(fleet(8, sparse), fleet(8, sparse.Slower(2))...), 12
		err = w.readTrace(filepath.Join(dir, "conversation_trace.jsonl"), trace.DefaultGenerate(count(traceRequests)))
	case "synthetic":
		g := trace.DefaultGenerate(count(traceRequests))
		g.Common, g.TurnsMean, g.OutputTokens.Median = 0, 2.5, 100
		w.Fleet, w.guess = fleet(8, sparse), 17
		err = w.readTrace(filepath.Join(dir, "synthetic_trace.jsonl"), g)
	case "shared-prefix":
		w.Fleet, w.guess, w.draw = fleet(8, dense), 11, groups{count(4000), 150, 6000, 1200, 1000, 0}.draw
	case "documents":
		w.Fleet, w.guess, w.draw = fleet(8, dense), 12, groups{count(4000), 200, 20000, 200, 200, 2}.draw
	case "hybrid":
		w.Fleet = fleet(8, sparse)
		w.Hybrid = true
		w.guess = 20
		w.draw = library{count(4000), 200, 11, 2000, 16000, 200, 200}.draw
	case "hot-documents":
		w.Fleet = fleet(8, dense)
		w.guess = 6.5
		w.draw = library{count(4000), 8, 60, 2000, 48000, 200, 200}.draw
	case "few-slots":
		w.Fleet, w.guess, w.draw = fleet(8, slots(12)), 5, groups{count(2000), 40, 4200, 200, 1000, 0}.draw
	case "one-small":
		w.Fleet, w.guess, w.draw = append(fleet(7, slots(32)), slots(8)), 10, groups{count(2000), 40, 4200, 200, 1000, 0}.draw
	case "coding", "silent-coding", "pool-coding", "host-coding", "growing", "shrinking":
		w.Fleet, w.guess = fleet(8, sparse), 0.32
		err = w.readCoding(filepath.Join(dir, "coding_sessions.jsonl"), count(400*codingTurns)/codingTurns)
	default:
		err = fmt.Errorf("unknown workload %q", name)
	}
	if pulls {
		w = w.WithPulls()
	}
	if w.Resize != (Resize{}) {
		w.guess *= 0.45
	}
	return w, err
}

// TraceWorkload replays the first requests (0 = all) of a trace in Mooncake's format, in their order.
func TraceWorkload(file string, requests int) (Workload, error) {
	w := Workload{Name: filepath.Base(file), Fleet: slices.Repeat([]enginemodel.Hardware{enginemodel.Sparse()}, 16), Streamed: 1, guess: 16}
	tr, err := trace.ReadFile(file)
	if err != nil {
		return w, err
	}
	if requests > 0 {
		tr = tr.Head(requests)
	}
	return w, w.setTrace(tr)
}

func (w *Workload) readTrace(file string, standIn trace.GenerateConfig) error {
	tr, err := trace.ReadFile(file)
	if w.Generated = errors.Is(err, fs.ErrNotExist); w.Generated {
		tr, err = trace.Generate(standIn)
	}
	if err != nil {
		return err
	}
	return w.setTrace(tr.Head(standIn.Requests))
}

func (w *Workload) setTrace(tr *trace.Trace) error {
	if n := len(tr.Requests); n < minRequests || n > maxRequests {
		return fmt.Errorf("workload %s has %d requests; expected %d to %d", w.Name, n, minRequests, maxRequests)
	}
	requests := make([]request, len(tr.Requests))
	for i, r := range tr.Requests {
		input := max(tr.PromptTokens(i), 1)
		if input+int(r.Output) > maxTokens {
			return fmt.Errorf("request %d of workload %s has more than %d tokens", i+1, w.Name, maxTokens)
		}
		requests[i] = request{input: input, output: max(int(r.Output), 1), blocks: extend(nil, input, func(block int) (content uint64) {
			for _, id := range r.IDs[block*blockTokens/tr.TokensPerID : ((block+1)*blockTokens-1)/tr.TokensPerID+1] {
				content = mix(content, uint64(id)+1)
			}
			return content
		})}
	}
	for i, previous := range workload.PreviousTurns(tr) {
		if previous >= 0 {
			requests[i].back = i - previous
		}
	}
	w.draw = func(*rand.Rand) []request { return slices.Clone(requests) }
	return nil
}

func mix(a, b uint64) uint64 {
	x := (a ^ b*0x9e3779b97f4a7c15) * 0xbf58476d1ce4e5b9
	return (x ^ x>>31) * 0x94d049bb133111eb
}

// extend returns the blocks of a prompt that begins with prefix and continues with content.
func extend(prefix []uint64, input int, content func(block int) uint64) []uint64 {
	blocks, parent := make([]uint64, (input-1)/blockTokens), uint64(1)
	for i := range blocks {
		if i < len(prefix) {
			parent = prefix[i]
		} else {
			parent = mix(parent, content(i)+1)
		}
		blocks[i] = parent
	}
	return blocks
}

func constant(content uint64) func(int) uint64 { return func(int) uint64 { return content } }

// groups are requests that each begin with one of several long prefixes.
type groups struct {
	requests, prefixes  int
	shared, own, output int     // tokens; output is a mean
	skew                float64 // 0 makes all prefixes equally popular
}

func (g groups) draw(random *rand.Rand) (requests []request) {
	for range g.requests {
		prefix := extend(nil, g.shared, constant(uint64(float64(g.prefixes)*math.Pow(random.Float64(), 1+g.skew))))
		requests = append(requests, request{
			input: g.shared + g.own, output: 1 + int(float64(g.output)*(0.5+random.Float64())), blocks: extend(prefix, g.shared+g.own, constant(random.Uint64())),
		})
	}
	return requests
}

// library is requests about documents below one system prompt. Each document gets 1 to uses of them.
type library struct {
	requests, open, uses          int // open documents get requests at the same time
	system, document, own, output int // tokens; document and output are means
}

func (l library) draw(random *rand.Rand) (requests []request) {
	type document struct {
		blocks       []uint64
		tokens, left int
	}
	around := func(mean int) int { return 1 + int(float64(mean)*(0.5+random.Float64())) }
	system := extend(nil, l.system, constant(0))
	open := make([]document, l.open)
	for range l.requests {
		d := &open[random.IntN(len(open))]
		if d.left == 0 {
			d.tokens = l.system + around(l.document)
			d.blocks = extend(system, d.tokens, constant(random.Uint64()))
			d.left = 1 + random.IntN(l.uses)
		}
		d.left--
		input := d.tokens + l.own
		requests = append(requests, request{input: input, output: around(l.output), blocks: extend(d.blocks, input, constant(random.Uint64()))})
	}
	return requests
}

func (w *Workload) readCoding(file string, sessions int) error {
	recorded, err := trace.ReadCodingSessions(file)
	if w.Generated = errors.Is(err, fs.ErrNotExist); w.Generated {
		recorded, err = trace.GenerateCodingSessions(sessions, codingTurns), nil
	}
	w.draw = func(random *rand.Rand) (requests []request) {
		for i := range sessions {
			s := recorded[i%len(recorded)]
			turns, tools := s.Turns[:min(len(s.Turns), codingTurns)], extend(nil, s.Shared, constant(0))
			var history []uint64
			for n, t := range turns {
				if history = history[:min(len(history), int(t[2])/blockTokens)]; len(history) < len(tools) {
					history = tools
				}
				history = extend(history, int(t[0]), constant(random.Uint64()))
				requests = append(requests, request{
					input: int(t[0]), output: min(max(int(t[1]), 1), codingOutput), blocks: history, continued: n+1 < len(turns), think: seconds(t[3]),
				})
				if n > 0 && t[2]+codingSlack >= turns[n-1][0] && t[0] > turns[n-1][0] {
					requests[len(requests)-1].back = 1
				}
			}
		}
		return requests
	}
	return err
}
