package routing

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// routed returns a request with headers and further members of its body, ready for Call.Next.
func (f *fullFleet) routed(header http.Header, members string) (*Call, *Route) {
	text := `{"model":"m","stream":true,"prompt":[0,1,2]` + members + `}`
	call := f.front.NewCall(http.MethodPost, request.CompletionsPath, header.Values)
	body, _ := f.core.NewBody(int64(len(text))) // it is small
	f.Cleanup(body.Release)
	if refusal := body.Append(f.Context(), []byte(text)); refusal != nil {
		f.Fatalf("%s", refusal.Body)
	}
	route, refusal := call.Route(f.Context(), Request{Body: body})
	if refusal != nil {
		f.Fatalf("%s", refusal.Body)
	}
	return call, route
}

// awaitAttempt returns the next attempt of a request, and how long that took.
func (f *fullFleet) awaitAttempt(call *Call, route *Route) (*Attempt, time.Duration) {
	began := time.Now()
	a, refusal := call.Next(f.Context(), route)
	if refusal != nil {
		f.Fatalf("%s", refusal.Body)
	}
	return a, time.Since(began)
}

func TestKeyTierAndDeadlineDecideARequestsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "default"})
		waitOf := func(header http.Header, members string) time.Duration {
			a, wait := f.awaitAttempt(f.routed(header, members))
			a.End(Withheld, nil)
			return wait
		}
		ownKey := http.Header{"X-Api-Key": {"chat"}}
		if same, other := waitOf(nil, ""), waitOf(ownKey, ""); same < 10*time.Second || other > 2*time.Second {
			t.Errorf("a request of the flood's tenant waits for %v, and one with another key for %v", same, other)
		}
		if flex := waitOf(ownKey, `,"service_tier":"flex"`); flex < 10*time.Second {
			t.Errorf("a flex request waits only for %v", flex)
		}
		call, route := f.routed(http.Header{"X-Llm-D-Slo-Ttft-Ms": {"100"}}, "")
		if _, refusal := call.Next(t.Context(), route); refusal == nil || refusal.Status != http.StatusTooManyRequests {
			t.Errorf("with a deadline: %+v", refusal)
		}
	})
}

func TestResentRequestKeepsItsPlaceInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 3)
		f.flood(72, queue.Terms{Tenant: "default"})
		call, route := f.routed(nil, "")
		first, wait := f.awaitAttempt(call, route)
		f.locked(func() {
			dead := slices.IndexFunc(f.engines, func(e *simEngine) bool { return e.name == first.URL().Host })
			f.engines[dead].health = http.StatusServiceUnavailable
		})
		first.Responded(http.StatusInternalServerError)
		if !first.ReportsFailure() || !first.MayResend(t.Context()) {
			t.Fatal("the request is not resent")
		}
		second, again := f.awaitAttempt(call, route)
		second.End(Withheld, nil)
		if wait < 10*time.Second || again > 2*time.Second {
			t.Errorf("the request waits for %v, and then for %v", wait, again)
		}
	})
}
