//go:build ondemand

package misses

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// The traces play in their own time. The figures are compared in the window before each one's 1,500th and last request.
func TestPublicTraces(t *testing.T) {
	for _, name := range []string{"conversation_trace", "synthetic_trace"} {
		requests, err := trace.ReadFile(filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), name+".jsonl"))
		if err != nil {
			t.Fatal(err)
		}
		for nodes, capacity := range map[int]int{1: 15_000, 3: 50_000} {
			t.Run(fmt.Sprint(name, "/", nodes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { playTrace(t, requests, nodes, capacity) })
			})
		}
	}
}

// outcomesAt is the truth of some fleets up to a time.
type outcomesAt struct {
	at     time.Time
	fleets []fleet
}

func playTrace(t *testing.T, requests *trace.Trace, nodes, capacity int) {
	s := newSite(t, nodes)
	fleets := []*fleet{s.add("m", newFleet(4, capacity)), newFleet(4, 2*capacity), newFleet(4, 4*capacity)}
	began := time.Now()
	var before []outcomesAt
	for i, r := range requests.Requests[:min(len(requests.Requests), 4000)] {
		time.Sleep(time.Until(began.Add(r.Time)))
		now := outcomesAt{at: time.Now()}
		for _, f := range fleets {
			now.fleets = append(now.fleets, fleet{truth: f.truth, total: f.total})
		}
		before = append(before, now)
		prompt := blockhash.AppendTokens(nil, requests.AppendTokens(nil, i), blockSize, 0)
		s.query("m", prompt, nil)
		for _, f := range fleets[1:] {
			f.serve(prompt)
		}
		if i+1 != 1500 && i+1 != min(len(requests.Requests), 4000) {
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
