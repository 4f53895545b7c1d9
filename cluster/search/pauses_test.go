package search

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// handOver applies steps of the handover of an instance's source to the other of nodes a and b.
func (r *rig) handOver(worker string, steps ...state.HandoverStep) {
	for _, step := range steps {
		v := r.state.View()
		for _, s := range v.Catalog.Sources() {
			if a := v.Assignments[s.ID]; s.Worker == worker {
				to := map[string]string{"a": "b", "b": "a"}[a.Node]
				r.apply(state.Command{Handover: &state.AdvanceHandover{Source: s.ID, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: step, To: to}})
			}
		}
	}
}

func TestSlowHandoverIsMarked(t *testing.T) {
	const (
		offer, subscribed, release = state.HandoverOffer, state.HandoverSubscribed, state.HandoverRelease
		finish, cancel             = state.HandoverFinish, state.HandoverCancel
		ms                         = time.Millisecond
	)
	type steps = []state.HandoverStep
	script := []struct {
		name   string
		steps  steps
		wait   time.Duration
		marked bool
	}{
		{"an offer pauses nothing", steps{offer}, 3 * time.Second, false},
		{"quick, subscribed", steps{subscribed}, 90 * ms, false},
		{"quick, released", steps{release}, 90 * ms, false},
		{"quick, finished", steps{finish}, 50 * ms, false},
		{"the next handover has its own clock", steps{offer, subscribed}, 150 * ms, false},
		{"a repeated step keeps the clock", steps{subscribed}, 60 * ms, true},
		{"so does the release", steps{release}, 0, true},
		{"stuck", nil, 9 * time.Second, true},
		{"slow, finished", steps{finish}, 0, false},
		{"the first query comes late", steps{offer, subscribed}, 210 * ms, true},
		{"withdrawn, and the buffer is being applied", steps{cancel}, 100 * ms, true},
		{"another view does not prolong that", steps{offer}, 110 * ms, false},
		{"quick, subscribed again", steps{subscribed}, 150 * ms, false},
		{"quick, withdrawn", steps{cancel}, 100 * ms, false},
	}
	// Worker 0 holds the prompt and worker 2 does not.
	for _, worker := range []string{"0", "2"} {
		inBubble(t, func(t *testing.T) *rig {
			r := newThreeNodeRig(t, nil)
			for _, line := range script {
				r.handOver(worker, line.steps...)
				time.Sleep(line.wait)
				for _, node := range []string{"a", "b", "c"} {
					got := r.query(node, 1)
					if line.marked {
						if want := []string{"instance " + worker + " rank 0: " + SlowHandover}; !got.Partial || !slices.Equal(got.Missing, want) {
							r.fail("%s, at %s: %+v, want %q", line.name, node, got.Completeness, want)
						}
						got.Partial = false
					}
					r.check(line.name+", at "+node, 1, got)
				}
			}
			if r.nodes["a"].s.pauses.Load() != nil {
				r.fail("queries still pay for handovers that have ended")
			}
			return r
		})
	}
}

// An owner that returns after its lease has expired cannot tell how long a handover has lasted. Its replicas may be as
// old as its absence, which exceeds the staleness bound.
func TestHandoverIsMarkedAtOnceAfterAnExpiredLease(t *testing.T) {
	for absence, marked := range map[time.Duration]bool{time.Second: false, 6 * time.Second: true} {
		inBubble(t, func(t *testing.T) *rig {
			r := newThreeNodeRig(t, nil)
			time.Sleep(time.Second)
			r.lag(true, "a")
			r.handOver("0", state.HandoverOffer, state.HandoverSubscribed, state.HandoverRelease)
			time.Sleep(absence)
			r.lag(false, "a")
			time.Sleep(maxPause / 2) // the lease is renewed
			if got := r.query("a", 1); got.Stale || got.Partial != marked {
				r.fail("after an absence of %v: %+v, want a current response with partial %t", absence, got.Completeness, marked)
			}

			r.handOver("0", state.HandoverFinish)
			time.Sleep(2 * time.Second)
			r.handOver("0", state.HandoverOffer, state.HandoverSubscribed)
			r.check("the next handover is quick", 1, r.query("a", 1))
			return r
		})
	}
}

// A process that has just started sees handovers before it has a lease, but has no replicas from before them.
func TestHandoverBeforeTheFirstLeaseIsTimedAsUsual(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		s := &Search{lease: newLease(5 * time.Second)}
		time.Sleep(time.Minute)
		r.handOver("0", state.HandoverOffer, state.HandoverSubscribed)
		s.timePauses(r.state.View())
		group, _ := r.slot("0")
		pauses := slices.Collect(maps.Values(*s.pauses.Load()))
		if len(pauses) != 1 || pauses[0].slow(time.Now(), group) {
			r.fail("pauses %+v, want one that is not slow", pauses)
		}
		return r
	})
}

func TestSlowHandoverMarksOnlyWhatItAffects(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.apply(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: "other", Group: catalog.GroupKey{Model: "other", RoutingGroup: "default"}, BlockSize: 16, Endpoint: "tcp://other:1",
		}}})
		r.handOver("other", state.HandoverOffer, state.HandoverSubscribed)
		time.Sleep(time.Second)
		r.check("a handover in another group", 1, r.query("a", 1))

		r.handOver("0", state.HandoverOffer, state.HandoverSubscribed, state.HandoverRelease)
		time.Sleep(time.Second)
		x := r.nodes["a"].s.NewSearcher()
		defer x.Close()
		for worker, want := range map[string]bool{"0": true, "1": false} {
			_, slot := r.slot(worker)
			x.Begin(t.Context())
			x.Explain(r.pathQuery(1), slot, nil)
			if c, err := x.Completeness(); c.Partial != want || err != nil {
				r.fail("explain worker %s: %+v, %v", worker, c, err)
			}
		}

		r.nodes["a"].index.pause.Store(int64(10 * time.Millisecond))
		time.AfterFunc(5*time.Millisecond, func() { r.handOver("0", state.HandoverFinish) })
		if got := r.query("a", 1); !got.Partial {
			r.fail("the handover ended after the read, and the response is unmarked")
		}
		return r
	})
}

func TestHandoversOfOneRaftEntryAreTimedSeparately(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		var offers []state.Command
		for id, a := range r.state.View().Assignments {
			offers = append(offers, state.Command{Handover: &state.AdvanceHandover{Source: id, AssignmentEpoch: a.AssignmentEpoch, Step: state.HandoverOffer, To: "b"}})
		}
		r.apply(state.Command{Batch: offers})
		for _, worker := range []string{"0", "1", "2"} {
			r.handOver(worker, state.HandoverSubscribed)
			time.Sleep(110 * time.Millisecond)
		}
		got := r.query("c", 1).Missing
		slices.Sort(got)
		if want := []string{"instance 0 rank 0: " + SlowHandover, "instance 1 rank 0: " + SlowHandover}; !slices.Equal(got, want) {
			r.fail("missing %q, want %q", got, want)
		}
		return r
	})
}

// Handovers commit many entries, so one end of a remote read has often not applied the latest.
func TestHandoverStepsDelayNoRead(t *testing.T) {
	for _, lagging := range [][]string{{"c"}, {"a", "b"}} {
		inBubble(t, func(t *testing.T) *rig {
			r := newThreeNodeRig(t, nil)
			r.lag(true, lagging...)
			r.handOver("0", state.HandoverOffer, state.HandoverSubscribed, state.HandoverRelease)
			r.check("a quick handover", 1, r.query("c", 1))

			time.Sleep(2 * maxPause)
			got := r.query("c", 1)
			if len(got.Missing) != 1 || !strings.HasSuffix(got.Missing[0], SlowHandover) || !maps.Equal(got.depth, r.want(1)) {
				r.fail("a slow handover that %v have not seen: %+v", lagging, got)
			}
			r.handOver("0", state.HandoverFinish)
			if got := r.query("c", 1); !got.Partial {
				r.fail("%v have missed the release of a finished handover: %+v", lagging, got)
			}
			r.lag(false, lagging...)
			r.check("afterwards", 1, r.query("c", 1))

			r.lag(true, lagging...)
			r.register("new")
			if got := r.query("c", 1); len(got.depth) > 0 {
				r.fail("%v have another catalog: %+v", lagging, got)
			}
			return r
		})
	}
}
