package policy

import (
	"math"
	"testing"
	"time"
)

// timed serves one request alone on an engine with the given seconds per token and per pass.
func (f *fleet) timed(engine int, streamed bool, token, pass float64) {
	prompt := 100 + f.random.IntN(20_000)
	output := 2 + f.random.IntN(500)
	b := f.Book(f.now, &Prompt{Tokens: prompt, Streamed: streamed}, []Candidate{{Load: &f.loads[engine]}})
	step := pass*(1+float64(prompt)/contextPerPass) + token
	f.now += time.Duration((token*prefillWork(0, prompt) + step) * 1e9)
	f.FirstToken(f.now, &b)
	f.now += time.Duration(float64(output-1) * step * 1e9)
	f.Complete(f.now, b, output)
}

func (f *fleet) cheapest(p *Prompt) int {
	candidates := make([]Candidate, len(f.loads))
	for e := range candidates {
		candidates[e].Load = &f.loads[e]
	}
	b := f.Book(f.now, p, candidates)
	f.Refund(b)
	return b.Index
}

func TestSpeedsAreLearnedAndFollowAChange(t *testing.T) {
	for _, streamed := range []bool{true, false} {
		f := newFleet(2)
		for _, slow := range []int{0, 1} {
			speeds := [2][2]float64{{20e-6, 5e-3}, {20e-6, 5e-3}}
			speeds[slow] = [2]float64{80e-6, 20e-3}
			for i := range 600 {
				f.timed(i%2, streamed, speeds[i%2][0], speeds[i%2][1])
			}
			for e, want := range speeds {
				// Without a first token, only the mix of requests tells the prefill from the decoding.
				tolerance := map[bool]float64{true: 0.15, false: 0.5}[streamed]
				if token, pass := f.seconds(&f.loads[e]); math.Abs(token/want[0]-1) > tolerance || math.Abs(pass/want[1]-1) > 0.15 {
					t.Errorf("streamed %v, engine %d: token %g and pass %g, want %v", streamed, e, token, pass, want)
				}
			}
			if e := f.cheapest(&Prompt{Tokens: 5000}); e == slow {
				t.Errorf("streamed %v: the slow engine %d is cheapest", streamed, e)
			}
		}
	}
}

func TestRankThatWasSlowGetsAnotherTry(t *testing.T) {
	f := newFleet(2)
	for i := range 100 {
		f.timed(i%2, true, 50e-6*float64(1+i%2*9), 0.01*float64(1+i%2*9))
	}
	for n := 0; f.serve(f.extend(nil, 2000)) != 1; n++ {
		if n == 500 {
			t.Fatalf("no request for it: %+v", f.loads[1])
		}
	}
}

func TestOneSlowResponseMovesNoConversation(t *testing.T) {
	f := newFleet(2)
	for i := range 200 {
		f.timed(i%2, true, 50e-6, 0.01)
	}
	if f.timed(0, true, 1, 10); max(f.loads[0].slowerPrefill, f.loads[0].slowerDecode) > 0.01 {
		t.Errorf("%+v", f.loads[0])
	}
}

func TestSlotsAreLearnedFromAWaitAndForgotten(t *testing.T) {
	const slots = 6
	f := newFleet(2)
	history := f.extend(nil, 4000)
	home := f.serve(history)
	k := &f.loads[home]
	f.output.value = 4000
	f.SetPeers(f.now, &f.loads[1-home], Work{Requests: slots})
	start := func() Booking {
		return f.Book(f.now, &Prompt{Tokens: 100, Streamed: true}, []Candidate{{Load: k}})
	}
	returns := func() bool {
		b := f.book(history)
		f.Refund(b)
		return b.Index == home
	}
	first := start()
	f.SetPeers(f.now, k, Work{Requests: slots - 1, Tokens: 100}) // from a replica that sends no context
	f.now += 30 * time.Millisecond
	f.FirstToken(f.now, &first)
	if !returns() {
		t.Fatal("the conversation left before any request had waited")
	}
	waiting := start()
	f.now += 5 * time.Second
	f.Finish(f.now, first)
	f.now += 30 * time.Millisecond
	if f.FirstToken(f.now, &waiting); k.slots.limit != slots || returns() {
		t.Fatalf("the conversation must avoid its full engine: %+v", k.slots)
	}
	f.SetPeers(f.now, k, Work{Requests: slots - 2, Tokens: 100})
	if !returns() {
		t.Error("the conversation avoids a free slot")
	}
	for range 2000 {
		k.age(0)
	}
	if k.slots.confidence != 0 {
		t.Errorf("the limit never fades: %+v", k.slots)
	}
}

func TestSlotsAreLearnedWithoutFirstTokens(t *testing.T) {
	const slots, clients, output = 8, 16, 1000
	for _, limited := range []bool{true, false} {
		f := newFleet(1)
		k := &f.loads[0]
		for range 100 {
			f.timed(0, false, initialToken, initialPass)
		}
		f.output.value = output
		// The clients join one by one, and each sends its next request when the last one ends.
		type response struct {
			booking Booking
			end     time.Duration
		}
		var open []response // by end
		for i := range 200 {
			f.now += time.Second
			if len(open) >= min(2+i/4, clients) {
				f.now = max(open[0].end, f.now-time.Second)
				f.Complete(f.now, open[0].booking, output)
				open = open[1:]
			}
			start := f.now
			running := len(open) + 1
			if limited && running > slots {
				start = max(open[len(open)-slots].end, start)
				running = slots
			}
			duration := time.Duration(output * (initialPass + initialToken*float64(running)) * 1e9)
			open = append(open, response{f.Book(f.now, &Prompt{Tokens: 10}, []Candidate{{Load: k}}), start + duration})
		}
		if learned := k.slots.confidence > 0.5 && math.Abs(float64(k.slots.limit-slots)) < 2; learned != limited || !limited && k.slots.confidence > 0 {
			t.Errorf("limited %v: %+v", limited, k.slots)
		}
	}
}

func TestPrefillThatIsNotStreamedCountsUntilItIsDue(t *testing.T) {
	f := newFleet(2)
	f.fleet.prefill.evidence = fleetMemory // only a learned speed tells when it is due
	history := f.extend(nil, 2000)
	home := f.serve(history)
	f.Book(f.now, &Prompt{Tokens: 30_000}, []Candidate{{Load: &f.loads[home]}})
	during := f.book(history)
	f.Refund(during)
	f.now += 3 * time.Second
	if after := f.book(history); during.Index == home || after.Index != home {
		t.Errorf("home %d: engine %d during the prefill, %d after it", home, during.Index, after.Index)
	}
}

// The engine is far faster than assumed, and nothing corrects that.
func TestBacklogStaysBoundedWithoutSamples(t *testing.T) {
	f := newFleet(2)
	own := &f.loads[0]
	shared := &f.loads[1]
	book := func() Booking {
		return f.Book(f.now, &Prompt{Tokens: 10_000, Unscored: true}, []Candidate{{Load: own}})
	}
	for previous := book(); f.now < time.Minute; f.now += 50 * time.Millisecond {
		next := book()
		f.Complete(f.now, previous, 1)
		previous = next
		f.SetPeers(f.now, shared, Work{Requests: 2, Tokens: 20_000})
		f.SetPeers(f.now, shared, Work{Requests: 1, Tokens: 10_000})
	}
	for _, k := range []*Load{own, shared} {
		if backlog := k.backlog(f.now.Seconds(), initialToken); backlog > 1 || f.fleet != (speed{}) {
			t.Errorf("%.1f s of backlog for one request, and speed %+v", backlog, f.fleet)
		}
	}
}

func TestNewPeerBringsNoBacklogOfFinishedPrefills(t *testing.T) {
	f := newFleet(1)
	f.SetPeers(0, &f.loads[0], Work{Requests: 30, Tokens: 300_000, Queued: 2000, Context: 400_000})
	if backlog := f.loads[0].backlog(0, initialToken); backlog < 0.1 || backlog > 1 {
		t.Errorf("%.2f s of backlog", backlog)
	}
}
