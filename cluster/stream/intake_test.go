package stream

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const cardBatchEvery, cardBatchBytes = 100 * time.Millisecond, 8 << 10

// cardFleet is engines without replay that publish at a steady pace to a node with a limited card.
type cardFleet struct {
	w       *world
	card    *transporttest.Host
	engines []*fakeEngine
	clock   func() float64
}

func (f *cardFleet) option(_ *Config, d *Deps) {
	f.card, f.clock = transporttest.NewNetwork(transporttest.NetworkConfig{}).Host("node"), func() float64 { return float64(time.Now().UnixMicro()) / 1e6 }
	d.Network = f.card
}

func (f *cardFleet) start(w *world, engines int) {
	f.connect(w, engines)
	f.play(time.Second, 2, func() {})
}

// connect registers engines that have published nothing.
func (f *cardFleet) connect(w *world, engines int) {
	f.w, f.engines = w, nil
	for i := range engines {
		p, err := f.card.NewPublisher(transport.PublisherConfig{Endpoint: fmt.Sprintf("tcp://e%d:1", i), Buffer: 1})
		if err != nil {
			w.t.Fatal(err)
		}
		f.engines = append(f.engines, &fakeEngine{w: w, p: p})
		w.registerAs(catalog.Registration{Worker: fmt.Sprint("w", i), Endpoint: p.Endpoint()})
	}
	w.settle()
}

// play publishes through a card that carries the given multiple of the load, and calls each between batches.
func (f *cardFleet) play(d time.Duration, capacity float64, each func()) {
	f.card.SetBandwidth(int(capacity * float64(len(f.engines)) * cardBatchBytes / cardBatchEvery.Seconds()))
	for range d / cardBatchEvery {
		payload := make([]byte, cardBatchBytes) // the decoder ignores what follows a batch
		encode.Append(payload[:0], encode.VLLMMap, &encode.Batch{Time: f.clock(), Events: []encode.Event{store("", "a")}})
		for _, e := range f.engines {
			e.publish(payload)
		}
		f.w.wait(cardBatchEvery)
		each()
	}
}

// playDelayed publishes one batch per engine. Those of the first engines take the given times, and hold up later ones.
func (f *cardFleet) playDelayed(delays ...time.Duration) {
	for i, d := range delays {
		f.card.SetDelay(f.engines[i].p.Endpoint(), transporttest.ToIndexer, d)
	}
	f.play(cardBatchEvery, 10, func() {})
	for i := range delays {
		f.card.SetDelay(f.engines[i].p.Endpoint(), transporttest.ToIndexer, 0)
	}
}

// outdated counts the streams whose published status is more than 2 s behind.
func (f *cardFleet) outdated() (n int) {
	for i, e := range f.engines {
		if time.Duration(e.next-f.w.rank(fmt.Sprint("w", i), 0).Sequence)*cardBatchEvery > 2*time.Second {
			n++
		}
	}
	return n
}

func (f *cardFleet) cause() Cause {
	for _, b := range f.w.m.AppendBehind(nil, time.Now()) {
		return b.Cause
	}
	return ""
}

func TestFullCard(t *testing.T) {
	for name, clock := range map[string]func(float64) float64{
		"skewed clocks": func(now float64) float64 { return now + 3600 },
		"no clocks":     func(float64) float64 { return 0 },
	} {
		t.Run(name, func(t *testing.T) {
			var f cardFleet
			run(t, []option{f.option}, func(w *world) {
				exact := f.clock
				f.clock = func() float64 { return clock(exact()) }
				f.start(w, 20)
				var markedAt time.Time
				marked := func() {
					if f.cause() == Network {
						markedAt = time.Now()
					}
					if f.outdated() > 0 && time.Since(markedAt) > 2*publishEvery { // the status is that old
						w.t.Fatalf("%d streams are outdated, and the cause is %q", f.outdated(), f.cause())
					}
				}
				f.play(15*time.Second, 1/1.3, marked)
				f.play(20*time.Second, 1/1.3, func() {
					if marked(); f.outdated() == 0 || f.outdated() > 10 {
						w.t.Fatalf("%d of 20 streams are outdated", f.outdated())
					}
				})
				f.play(30*time.Second, 2, marked)
				equal(w.t, "outdated with spare capacity", f.outdated(), 0)
				equal(w.t, "cause", f.cause(), "")
				equal(w.t, "new incarnations", w.renewalRequests, 0)
			})
		})
	}
}

// Packet loss stalls some connections for seconds. The others recover too quickly to confirm the congestion.
func TestStalledStreamIsMarkedAtTheOnsetOfLoss(t *testing.T) {
	var f cardFleet
	run(t, []option{f.option}, func(w *world) {
		f.start(w, 8)
		f.playDelayed(10*time.Second, 400*time.Millisecond)
		f.play(2*time.Second-cardBatchEvery, 10, func() {})
		behind := w.m.AppendBehind(nil, time.Now())
		if len(behind) != 1 || behind[0].Workers != admission.NewWorkerSet([]string{"w0"}) {
			w.t.Errorf("behind after 2 s: %+v, want only w0", behind)
		}
	})
}

// A nearly full card delays single batches. Such a stream gets the usual time to recover, also if it was being pinged.
func TestRetransmissionsPauseNothing(t *testing.T) {
	var f cardFleet
	run(t, []option{f.option}, func(w *world) {
		f.start(w, 2)
		f.playDelayed(1150*time.Millisecond, 400*time.Millisecond)
		w.wait(3 * time.Second)
		equal(w.t, "pressure", w.m.cfg.Admission.Pressure(), admission.Pressure{})
	})
}

func TestConstantBacklogStaysMarked(t *testing.T) {
	var f cardFleet
	run(t, []option{f.option}, func(w *world) {
		f.start(w, 1)
		f.play(6*time.Second, 0.5, func() {})
		f.play(20*time.Second, 1, func() { equal(w.t, "cause", f.cause(), Network) })
	})
}

// The delay of the first batch on a clock must not pass for that clock's offset.
func TestBacklogBeforeAnUnknownClockIsMarked(t *testing.T) {
	for name, begin := range map[string]func(*world, *cardFleet){
		"first batch": func(w *world, f *cardFleet) { f.connect(w, 1) },
		"clock step": func(w *world, f *cardFleet) {
			f.start(w, 1)
			exact := f.clock
			f.clock = func() float64 { return exact() - 3600 }
		},
	} {
		t.Run(name, func(t *testing.T) {
			var f cardFleet
			run(t, []option{f.option}, func(w *world) {
				begin(w, &f)
				f.card.SetDelay(f.engines[0].p.Endpoint(), transporttest.ToIndexer, 8*time.Second)
				w.m.cfg.Admission.Observe(admission.Sample{Late: true})
				f.play(2*time.Second, 10, func() {})
				f.play(20*time.Second, 10, func() {
					if f.cause() == "" {
						w.t.Fatal("a stream that is 8 s behind marks no response")
					}
				})
				f.card.SetDelay(f.engines[0].p.Endpoint(), transporttest.ToIndexer, 0)
				f.play(20*time.Second, 10, func() {})
				equal(w.t, "cause afterwards", f.cause(), "")
			})
		})
	}
}

func TestMarkLastsUntilTheReplicasHaveTheBacklog(t *testing.T) {
	for name, acknowledge := range map[string]bool{"acknowledged": true, "never acknowledged": false} {
		t.Run(name, func(t *testing.T) {
			var f cardFleet
			var lazy atomic.Bool
			run(t, []option{f.option, func(_ *Config, d *Deps) {
				inner := d.NewWriter
				d.NewWriter = func() sink.Writer { return lazyWriter{inner(), &lazy} }
			}}, func(w *world) {
				f.start(w, 1)
				f.play(6*time.Second, 0.5, func() {})
				lazy.Store(true)
				f.play(1500*time.Millisecond, 100, func() { equal(w.t, "cause in transit", f.cause(), Network) })
				equal(w.t, "outdated", f.outdated(), 0)
				lazy.Store(!acknowledge)
				f.play(map[bool]time.Duration{true: 2 * admission.StepEvery, false: time.Second}[acknowledge], 100, func() {})
				equal(w.t, "cause afterwards", f.cause(), "")
			})
		})
	}
}

// Only unread bytes and round trips confirm a lag, so an engine that publishes late is like one with a slow clock.
func TestClocksPauseAndMarkNothing(t *testing.T) {
	for name, change := range map[string]func(batch int) (seconds float64){
		"8 % slow":  func(int) float64 { return -0.008 },
		"10 % slow": func(int) float64 { return -0.01 },
		"10 % fast": func(int) float64 { return 0.01 },
		"steps": func(batch int) float64 {
			return map[int]float64{50: -0.6, 100: -1, 150: -60, 200: 0.6, 250: 1, 300: 60}[batch]
		},
	} {
		t.Run(name, func(t *testing.T) {
			var f cardFleet
			run(t, []option{f.option}, func(w *world) {
				f.start(w, 8)
				exact, offset, batch := f.clock, 0.0, 0
				f.clock = func() float64 { return exact() + offset }
				check := func() {
					batch++
					offset += change(batch)
					equal(w.t, "cause", f.cause(), "")
					equal(w.t, "pressure", w.m.cfg.Admission.Pressure(), admission.Pressure{})
				}
				f.play(time.Minute, 10, check)
				w.wait(time.Minute)
				offset -= 20 // the timestamps stay in order
				f.play(5*time.Second, 10, check)
				if lag := w.rank("w0", 0).Lag; lag > 2*admission.CurrentWithin {
					w.t.Errorf("the status shows a lag of %v", lag)
				}
			})
		})
	}
}

func TestOnlyLateWorkersAreNamed(t *testing.T) {
	var f cardFleet
	run(t, []option{f.option}, func(w *world) {
		f.start(w, 20)
		f.play(15*time.Second, 1/1.3, func() {})
		named := 0
		f.play(20*time.Second, 1/1.3, func() {
			for _, b := range w.m.AppendBehind(nil, time.Now()) {
				spared := 0
				for i, e := range f.engines {
					id := fmt.Sprint("w", i)
					if b.Workers.MayHold(id) {
						continue
					}
					spared++
					if lag := time.Duration(e.next-w.rank(id, 0).Sequence) * cardBatchEvery; lag > 2*time.Second {
						w.t.Fatalf("%s is %v behind, and not named", id, lag)
					}
				}
				named += min(spared, 1)
			}
		})
		equal(w.t, "some workers were spared", named > 0, true)
	})
}

func TestDebtIsBounded(t *testing.T) {
	var f cardFleet
	run(t, []option{f.option}, func(w *world) {
		f.start(w, 3)
		f.play(admission.MaxDebt, 0.05, func() {})
		equal(w.t, "new incarnations within the bound", w.renewalRequests, 0)
		f.play(time.Minute, 0.05, func() {})
		equal(w.t, "new incarnations beyond it", w.renewalRequests, 3)
	})
}

// A batch that is still in the network precedes the successor's subscription, so only the outgoing node gets it.
func TestSilentHandoverWaitsForBatchesInFlight(t *testing.T) {
	var f cardFleet
	runHandovers(t, func(w *world, h *handoverLog) {
		f.start(w, 1)
		f.play(cardBatchEvery, 0.1, func() {})
		release := h.commit(false, state.HandoverSubscribed, state.Position{})
		equal(w.t, "step", release.Step, state.HandoverRelease)
		equal(w.t, "released batch", release.Position.Sequence, f.engines[0].next-1)
	}, f.option)
}

func TestLateStreamIsReleasedAtTheOverlap(t *testing.T) {
	var f cardFleet
	runHandovers(t, func(w *world, h *handoverLog) {
		f.start(w, 1)
		f.play(20*time.Second, 0.5, func() {})
		first := state.Position{Set: true, Sequence: f.engines[0].next - 50}
		h.commit(false, state.HandoverSubscribed, first)
		f.card.SetBandwidth(100 << 20)
		equal(w.t, "released batch", h.proposed().Position.Sequence, first.Sequence)
		h.commit(false, 0, state.Position{})
		equal(w.t, "batch after a cancellation", w.rank("w0", 0).Sequence, f.engines[0].next-1)
	}, f.option)
}
