package stream

import (
	"errors"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fakeServer is the HTTP server of the engine e1.
type fakeServer struct {
	mu       sync.Mutex
	facts    EngineFacts
	err      error
	requests int
}

func (s *fakeServer) Inspect(*url.URL, uint32) (EngineFacts, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	return s.facts, s.err
}

func (s *fakeServer) set(facts EngineFacts, err error) (requests int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.facts = facts
	s.err = err
	return s.requests
}

// runInspected registers an engine without replay, which is loading.
func runInspected(t *testing.T, r catalog.Registration, test func(w *world, e *mockEngine, s *fakeServer)) {
	s := &fakeServer{err: errors.New("connection refused")}
	run(t, []option{func(c *Config, _ *Deps) { c.Inspector = s }}, func(w *world) {
		e := w.engine("e1", false)
		r.Worker = "w1"
		r.Endpoint = e.endpoint
		w.registerAs(r)
		w.wantDoubts("loading", catalog.DoubtJoining)
		test(w, e, s)
	})
}

var described = catalog.Registration{ServingURL: "http://e1:8000", ModelPath: "/m"}

func TestUnusedEngineWithoutReplayHasNoDoubt(t *testing.T) {
	runInspected(t, described, func(w *world, e *mockEngine, s *fakeServer) {
		before := s.set(EngineFacts{Unused: true}, nil)
		w.wait(time.Hour)
		w.wantDoubts("unused", 0)
		equal(t, "further requests", s.set(EngineFacts{}, nil)-before, 1)

		e.disconnect()
		e.record(batch(store("", "ab")))
		e.connect()
		w.wantDoubts("used while it was disconnected", catalog.DoubtJoining)
	})
}

func TestFirstBatchOutweighsAnUnusedEngine(t *testing.T) {
	runInspected(t, described, func(w *world, e *mockEngine, s *fakeServer) {
		s.set(EngineFacts{Unused: true}, nil)
		w.wait(time.Minute)
		e.record(batch(store("", "ab")))
		e.publish(batch(store("", "xy")))
		w.wantDoubts("a batch was lost", catalog.DoubtMissedStores)
	})
}

func TestServerOnAnotherHostIsNotAsked(t *testing.T) {
	runInspected(t, catalog.Registration{ServingURL: "http://gateway"}, func(_ *world, _ *mockEngine, s *fakeServer) {
		equal(t, "requests", s.set(EngineFacts{}, nil), 0)
	})
}

func TestEngineCompletesARegistrationByEndpoint(t *testing.T) {
	runInspected(t, catalog.Registration{ServingURL: "http://e1:8000", CountCopies: true}, func(w *world, e *mockEngine, s *fakeServer) {
		s.set(EngineFacts{UntrackedGroups: true, Capacity: 2}, nil)
		e.publish(batch(store("", "ab"), store("", "ab")))
		w.wait(time.Minute)
		w.wantDoubts("a hybrid", catalog.DoubtUntrackedGroup)
		e.publish(batch(remove("ab", "a"), store("", "x")))
		w.wantDoubts("announced twice and removed once", catalog.DoubtUntrackedGroup|catalog.DoubtOverCapacity)
	})
}

func TestHandoverOfASilentEngineKeepsItsDoubts(t *testing.T) {
	for want, facts := range map[catalog.Doubts]EngineFacts{0: {Unused: true}, catalog.DoubtJoining: {}} {
		s := &fakeServer{facts: facts}
		runHandovers(t, func(w *world, h *handoverLog) {
			r := described
			r.Worker = "w1"
			r.Endpoint = w.engine("e1", false).endpoint
			w.registerAs(r)
			w.wantDoubts("before the handover", want)
			s.set(EngineFacts{}, errors.New("timeout"))
			at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
			h.commit(false, state.HandoverRelease, at)
			h.commit(true, state.HandoverOffer, state.Position{})
			equal(t, "last step", h.commit(true, state.HandoverRelease, at).Step, state.HandoverFinish)
			w.wantDoubts("after the handover", want)
		}, func(c *Config, _ *Deps) { c.Inspector = s })
	}
}
