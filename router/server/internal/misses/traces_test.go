//go:build ondemand

package misses

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
)

// request is a prompt and its reply, in blocks.
type request struct {
	at            time.Duration
	prompt, reply []uint64
}

// maxRequests is the length at which a trace is cut.
const maxRequests = 4000

var traceReaders = map[string]func(*testing.T, string) []request{
	"conversation_trace": readMooncake,
	"synthetic_trace":    readMooncake,
	"coding_sessions":    func(t *testing.T, path string) []request { return readSessions(t, path, 2*time.Second) },
}

// The traces play in their own time. The figures are compared in the window before each one's 1,500th and last request.
func TestPublicTraces(t *testing.T) {
	for name, read := range traceReaders {
		for nodes, capacity := range map[int]int{1: 15_000, 3: 50_000} {
			t.Run(fmt.Sprint(name, "/", nodes), func(t *testing.T) {
				requests := read(t, filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), name+".jsonl"))
				synctest.Test(t, func(t *testing.T) { playTrace(t, requests, nodes, capacity) })
			})
		}
	}
}

// The requests keep their order, and arrive at random at each rate. The caches are ample.
func TestPublicTracesGiveNoWarning(t *testing.T) {
	for name, read := range traceReaders {
		path := filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), name+".jsonl")
		requests := read(t, path)
		if name == "coding_sessions" { // about 15 at a time, so that they begin and end all the time
			requests = readSessions(t, path, 40*time.Second)
		}
		for _, rate := range []float64{0.2, 1, 4, 12} {
			t.Run(fmt.Sprint(name, "/", rate), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := &mixRun{site: newSite(t, 1), rng: rand.New(rand.NewPCG(*firstMix, 1)), rate: rate}
					r.fleet = r.add("m", newFleet(4, 1<<20))
					left := requests
					next := func() []uint64 {
						request := left[0]
						left = left[1:]
						r.fleet.reply = request.reply
						return request.prompt
					}
					m, took := r.watch(usualTime, next, func(m *api.ModelMisses) bool { return m.Collapsed || len(left) < 50 })
					if m.Collapsed {
						t.Errorf("after %v, with %d requests left: %+v", took, len(left), m)
					}
				})
			})
		}
	}
}

func readMooncake(t *testing.T, path string) (requests []request) {
	all, err := trace.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range all.Head(maxRequests).Requests {
		requests = append(requests, request{at: r.Time, prompt: blockhash.AppendTokens(nil, all.AppendTokens(nil, i), blockSize, 0)})
	}
	return requests
}

// readSessions reads coding sessions, and begins them at an interval. A line has the length of the shared tool
// definitions, and each turn's input, output, tokens in common with the previous turn, and pause in seconds.
func readSessions(t *testing.T, path string, interval time.Duration) (requests []request) {
	const tokensPerBlock = 64 // as recorded
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	text := chats{}.begin(1)
	tools := text.blocks(nil, 1<<12)
	var began time.Duration
	for line := range bytes.Lines(data) {
		var session struct {
			Shared int
			Turns  [][4]float64
		}
		if err := json.Unmarshal(line, &session); err != nil {
			t.Fatal(err)
		}
		began += interval
		r := request{at: began, prompt: tools}
		for i, turn := range session.Turns {
			input, output, common := int(turn[0])/tokensPerBlock, int(turn[1])/tokensPerBlock, int(turn[2])/tokensPerBlock
			if i == 0 {
				common = session.Shared / tokensPerBlock
			} else if common >= len(r.prompt)-1 { // the turn continues the previous one, and so repeats its reply
				common = len(r.prompt) + len(r.reply)
			}
			kept := slices.Concat(r.prompt, r.reply)[:min(common, input)]
			r.at += time.Duration((turn[3] + 1) * float64(time.Second))
			r.prompt = text.blocks(kept, input-len(kept))
			r.reply = text.blocks(nil, output)
			requests = append(requests, r)
		}
	}
	slices.SortStableFunc(requests, func(a, b request) int { return cmp.Compare(a.at, b.at) })
	return requests[:min(len(requests), maxRequests)]
}

// outcomesAt is the truth of some fleets up to a time.
type outcomesAt struct {
	at     time.Time
	fleets []fleet
}

func playTrace(t *testing.T, requests []request, nodes, capacity int) {
	s := newSite(t, nodes)
	fleets := []*fleet{s.add("m", newFleet(4, capacity)), newFleet(4, 2*capacity), newFleet(4, 4*capacity)}
	began := time.Now()
	var before []outcomesAt
	for i, r := range requests {
		time.Sleep(time.Until(began.Add(r.at)))
		now := outcomesAt{at: time.Now()}
		for _, f := range fleets {
			now.fleets = append(now.fleets, fleet{truth: f.truth, total: f.total})
			f.reply = r.reply
		}
		before = append(before, now)
		s.query("m", r.prompt, nil)
		for _, f := range fleets[1:] {
			f.serve(r.prompt)
		}
		if i+1 != 1500 && i+1 != len(requests) {
			continue
		}
		awaitReport()
		began = began.Add(time.Since(now.at))
		m := s.find("m")
		first := before[len(before)-int(m.Queries)].fleets
		inWindow := func(i int) *fleet {
			f := &fleet{truth: fleets[i].truth, total: fleets[i].total - first[i].total}
			f.truth.Device -= first[i].truth.Device
			f.truth.Evicted -= first[i].truth.Evicted
			f.truth.ChangedPrefix -= first[i].truth.ChangedPrefix
			f.truth.New -= first[i].truth.New
			return f
		}
		t.Logf("%d queries in %d s, error %v: %s", m.Queries, m.WindowSeconds, m.Error, m.Advice)
		compareOutcomes(t, &m.Outcomes, inWindow(0))
		for j, p := range m.Curve[2:4] {
			near(t, fmt.Sprint(p.Capacity, " times"), p.HitRate, inWindow(j+1).truth.Device/inWindow(j+1).total)
		}
	}
}
