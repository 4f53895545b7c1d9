package policy

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

func TestEachSampleIsBookedAsARequest(t *testing.T) {
	for _, c := range []struct {
		prompt Prompt
		want   Work
	}{
		{Prompt{Tokens: 100, Samples: 8}, Work{Requests: 8, Tokens: 100, Context: 800, Further: 7}},
		{Prompt{Tokens: 100, Samples: 8, Batch: 4}, Work{Requests: 8, Tokens: 100, Context: 200, Further: 7}},
		{Prompt{Tokens: 100, Samples: 1 << 60}, Work{Requests: maxSamples, Tokens: 100, Context: 100 * maxSamples, Further: maxSamples - 1}},
		{Prompt{Tokens: 100, Samples: -1, Batch: -1}, Work{Requests: 1, Tokens: 100, Context: 100}},
	} {
		c.want.Sent = c.want.Tokens
		f := newFleet(1)
		b := f.Book(0, &c.prompt, f.candidates(nil))
		if got := f.loads[0].Work(); got != c.want {
			t.Errorf("%+v is booked as %+v", c.prompt, got)
		}
		f.Complete(time.Second, b, 50*c.want.Requests)
		if left := f.loads[0].Work(); left != (Work{}) || f.meanOutput() != 50 {
			t.Errorf("%+v leaves %+v, and a mean output of %g", c.prompt, left, f.meanOutput())
		}
	}
}

func TestMeanOutputIsPerSampleBeyondTheBookedSamples(t *testing.T) {
	const samples = 4 * maxSamples
	f := newFleet(1)
	b := f.Book(0, &Prompt{Tokens: 100, Samples: samples}, f.candidates(nil))
	f.Complete(time.Second, b, 50*samples)
	if got := f.meanOutput(); got != 50 {
		t.Errorf("the mean output is %g, want 50", got)
	}
}

func TestRequestsAvoidARankWithManySamples(t *testing.T) {
	f := newFleet(2)
	busy := f.Book(0, &Prompt{Tokens: 100, Samples: 16}, f.candidates(nil)).Index
	for i := range 8 {
		if f.Book(0, &Prompt{Tokens: 100}, f.candidates(nil)).Index == busy {
			t.Fatalf("request %d joined 16 samples", i)
		}
	}
}

func TestLongPromptStallsAsFewRequestsAsItCan(t *testing.T) {
	f := newFleet(2)
	f.SetPeers(0, &f.loads[0], Work{Requests: 6})
	f.SetPeers(0, &f.loads[1], Work{Requests: 8, Further: 7})
	if f.Book(0, &Prompt{Tokens: 20_000, MaxOutput: 10}, f.candidates(nil)).Index != 1 {
		t.Error("it stalls six requests, and not one with eight samples")
	}
}

func TestRequestsThatReadNoCacheSpreadAndPayInFull(t *testing.T) {
	f := newFleet(4)
	shared := f.extend(nil, 8192)
	f.stored[0] = [][]uint32{shared}
	for range 16 {
		tokens := f.extend(shared, 100)
		p := NewPrompt(tokens, 0)
		p.SkipsCache = true
		p.Home = 1
		p.Previous = Turn{Rank: 1, Tokens: len(shared), Evidence: Unchecked}
		candidates := f.candidates(tokens)
		candidates[0].ID = 1
		AssumePrevious(p, candidates)
		f.Book(0, p, candidates)
	}
	for i := range f.loads {
		if w := f.loads[i].Work(); w.Requests != 4 || w.Tokens != 4*8292 {
			t.Errorf("rank %d has %+v", i, w)
		}
	}
}

// serveAdapters sends unrelated prompts to four ranks, a number of them at a time.
func serveAdapters(slots, inFlight int, adapter func(*fleet) int) (loads int, served []int) {
	f := newFleet(4)
	held := slices.Repeat([]enginemodel.Adapters{{Slots: slots}}, 4)
	served = make([]int, 4)
	var ends []func()
	for range 320 {
		id := adapter(f)
		candidates := f.candidates(nil)
		for i := range held {
			switch {
			case held[i].Loaded(id):
			case held[i].Blocked(id):
				candidates[i].Adapter = AdapterBlocked
			case held[i].Full():
				candidates[i].Adapter = AdapterEvicts
			default:
				candidates[i].Adapter = AdapterFits
			}
		}
		p := NewPrompt(f.extend(nil, 500), 0)
		p.Adapter = uint64(id)
		b := f.Book(f.now, p, candidates)
		if !held[b.Index].Loaded(id) {
			loads++
		}
		held[b.Index].Use(id)
		served[b.Index]++
		ends = append(ends, func() {
			f.Finish(f.now, b)
			held[b.Index].Release(id)
		})
		f.now += 100 * time.Millisecond
		if len(ends) == inFlight {
			ends[0]()
			ends = ends[1:]
		}
	}
	return loads, served
}

func TestAdaptersStayLoadedAndAPopularOneSpreads(t *testing.T) {
	for _, c := range []struct{ adapters, slots, maxLoads int }{{16, 4, 32}, {4, 1, 16}, {1, 4, 4}, {2, 1, 16}} {
		for _, inFlight := range []int{1, 8} {
			loads, served := serveAdapters(c.slots, inFlight, func(f *fleet) int { return 1 + f.random.IntN(c.adapters) })
			t.Logf("%+v, %d in flight: %d loads, served %v", c, inFlight, loads, served)
			if loads > c.maxLoads || slices.Max(served) > 110 {
				t.Fail()
			}
		}
	}
}

func TestLoadingAnAdapterShowsNoSpeed(t *testing.T) {
	for _, state := range []AdapterState{AdapterFits, AdapterAbsent, AdapterEvicts, AdapterBlocked} {
		f := newFleet(1)
		b := f.Book(0, &Prompt{Tokens: 1000, Streamed: true, Adapter: 1}, []Candidate{{Load: &f.loads[0], Adapter: state}})
		f.FirstToken(5*time.Second, &b)
		if f.LoadBalancer.fleet != (speed{}) {
			t.Errorf("state %d: learned %+v", state, f.LoadBalancer.fleet)
		}
	}
}
