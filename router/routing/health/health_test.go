package health

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const interval = 2 * time.Second

var (
	stateNames = strings.Fields("serving refusing silent suspect failing down")
	eventNames = map[Event]string{
		Served: "success", Responded: "success without generation", Refused: "429 or 503",
		Unreachable: "no connection", Booked: "trial request", ProbeLate: "probe late", ProbePassed: "probe passed", ProbeFailed: "probe failed",
		Cleared: "cache cleared", TestLate: "test late", TestPassed: "test passed", TestUnclear: "test unclear", TestFailed: "test failed", TestTimedOut: "test timed out",
	}
	guardNames = map[guard]string{holdOver: " (once the hold has ended)", onTrial: " (during a trial)", manyErrors: " (after server errors for three different requests)"}
)

func TestDocsListEveryTransition(t *testing.T) {
	page, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, row := range transitions {
		var events, from []string
		for _, e := range row.events {
			events = append(events, cmp.Or(eventNames[e], fmt.Sprint(e)))
		}
		for _, s := range row.from {
			from = append(from, stateNames[s])
		}
		want = append(want, fmt.Sprintf("| %s | %s%s | **%s** |", strings.Join(from, ", "), strings.Join(events, ", "), guardNames[row.when], stateNames[row.to]))
	}
	if got := regexp.MustCompile(`(?m)^\|[^|]+\|[^|]+\| \*\*\w+\*\* \|`).FindAllString(string(page), -1); !slices.Equal(got, want) {
		t.Errorf("DESIGN.md must have these rows:\n%s", strings.Join(want, "\n"))
	}
}

// reachable returns every value of a Rank at time 0, after any events and delays. Of its Share, a
// transition reads only whether a request is new, so both cases are tried.
func reachable(visit func(from Rank, e Event, to Rank)) map[Rank]bool {
	seen := map[Rank]bool{{}: true}
	queue := []Rank{{}}
	add := func(h Rank) {
		h.Share = Share{}
		if !seen[h] {
			seen[h] = true
			queue = append(queue, h)
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		from := queue[0]
		held := from
		reset := from
		held.until = 0
		reset.resetAt = -1
		add(held)
		add(reset)
		for e := None; e <= TestTimedOut; e++ {
			for fingerprint := range uint64(2) {
				to := from
				to.failed[0] = failedRequest{1, time.Hour}
				to.Apply(e, fingerprint, 0, interval)
				visit(from, e, to)
				add(to)
			}
		}
	}
	return seen
}

// A server that generates passes its tests. Every other kind, and one that needs a key, leaves them
// unclear. The rank gets no request meanwhile, but is a candidate for some.
func TestEveryHealthyRankReturnsToService(t *testing.T) {
	all := reachable(func(Rank, Event, Rank) {})
	t.Logf("%d values", len(all))
	for start := range all {
		for _, result := range []Event{TestPassed, TestUnclear} {
			h := start
			now := time.Duration(0)
			for ; h.Condition(now) != InService; now += interval {
				if now > 128*time.Second {
					t.Fatalf("%+v stays out with %s: %+v", start, eventNames[result], h)
				}
				h.Apply(ProbePassed, 0, now, interval)
				if h.WantsTest(None, now) || h.OnlyCleared() {
					h.Apply(result, 0, now, interval)
				}
			}
			h.Apply(Booked, 0, now, interval)
			h.Apply(Served, 0, now, interval)
			if h.State() != Serving || h.WantsTest(Failed, now) {
				t.Fatalf("%+v is %+v after a success", start, h)
			}
		}
	}
}

func TestEveryStepKeepsTheRules(t *testing.T) {
	taken := map[[3]uint8]bool{}
	reachable(func(from Rank, e Event, to Rank) {
		taken[[3]uint8{uint8(from.state), uint8(e), uint8(to.state)}] = true
		reason, _ := to.Out(0)
		broken := ""
		switch {
		case e < Unreachable && from.state < Failing && to.state >= Failing:
			broken = "no response ejects a rank"
		case (e == None || e == Missed || e == Rejected) && to.state != from.state:
			broken = "a client's error changes no state"
		case from.state >= Failing && from.until > 0 && to.state < Failing:
			broken = "an ejection lasts for its hold"
		case to.state >= Failing && reason == "":
			broken = "an ejection has a reason"
		case (e == ProbeFailed || e == Unreachable || e == TestFailed || e == TestTimedOut) && to.Condition(time.Hour).Available(Paced):
			broken = "a rank that is known to be sick gets no retry"
		}
		if broken != "" {
			t.Fatalf("%s: %+v, event %d, %+v", broken, from, e, to)
		}
	})
	for _, row := range transitions {
		for _, from := range row.from {
			for _, e := range row.events {
				if !taken[[3]uint8{uint8(from), uint8(e), uint8(row.to)}] {
					t.Errorf("%s never leads from %s to %s", eventNames[e], stateNames[from], stateNames[row.to])
				}
			}
		}
	}
}

func TestEjectionsGrowAndAreForgiven(t *testing.T) {
	var h Rank
	var now time.Duration
	var got []time.Duration
	for _, pause := range []time.Duration{7: 2 * resetAfter} {
		now += pause
		h.Apply(TestFailed, 0, now, time.Second)
		_, delay := h.Out(now)
		now += delay
		h.Apply(TestPassed, 0, now, time.Second)
		got = append(got, delay/time.Second)
	}
	if want := []time.Duration{2, 4, 8, 16, 32, 64, 64, 2}; !slices.Equal(got, want) {
		t.Errorf("delays %d, want %d", got, want)
	}
}

func TestRefusalsPaceWithoutEjecting(t *testing.T) {
	var h Rank
	for range 50 {
		h.Apply(Refused, 0, 0, interval)
	}
	if h.Condition(minHold-1) != Paced || h.Condition(minHold) != InService {
		t.Errorf("after one burst: %+v", h)
	}
	now := maxHold
	for ; now < 100*maxHold; now += maxHold {
		h.Apply(Booked, 0, now, interval)
		h.Apply(Refused, 0, now, interval)
	}
	if h.Condition(now-1) != Paced || h.Condition(now) != InService {
		t.Errorf("after many trials: %+v", h)
	}
	h.Apply(Booked, 0, now, interval)
	if h.Condition(now) != Paced {
		t.Error("a second request may join the trial")
	}
	h.Apply(Served, 0, now, interval)
	if h.State() != Serving {
		t.Errorf("after a success: %+v", h)
	}
}
