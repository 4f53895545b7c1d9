package admission

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestResyncsWaitUntilTimersAreOnTime(t *testing.T) {
	const late = 2 * probeSleep
	for lateSleeps, want := range map[int]time.Duration{0: probeSleep, 3: 3*late + calmFor, 1000: maxSpareWait} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), maxSpareWait-1)
			defer cancel()
			began, sleeps := time.Now(), 0
			waited := awaitCalm(ctx, func(d time.Duration) {
				if sleeps++; sleeps <= lateSleeps {
					d = late
				}
				time.Sleep(d)
			})
			if time.Since(began) != want || waited != (lateSleeps > 0) {
				t.Errorf("%d late sleeps: took %v, want %v; waited: %t", lateSleeps, time.Since(began), want, waited)
			}
		})
	}
}

func TestResyncsTakeTurnsOnlyWhileCPUIsScarce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n Node
		expect := func(when string, want time.Duration) {
			t.Helper()
			began := time.Now()
			var resyncs sync.WaitGroup
			for range 3 {
				resyncs.Go(func() { n.AwaitSpareCPU(t.Context()) })
			}
			resyncs.Wait()
			if took := time.Since(began); took != want {
				t.Errorf("%s: three steps waited %v, want %v", when, took, want)
			}
		}
		n.Observe(Sample{PeerBehind: true})
		expect("with a full network", 0)
		n.Observe(Sample{PeerLacksCPU: true})
		expect("with a full CPU", 3*probeSleep)
		time.Sleep(MaxExtension / 2)
		n.Observe(Sample{ResyncWaited: true})
		time.Sleep(MaxExtension / 2)
		expect("after a resync had to wait", 3*probeSleep)
		time.Sleep(MaxExtension / 2)
		expect("once none has to", 0)
	})
}

func TestTheWaitsOfALargeResyncAreBounded(t *testing.T) {
	for size, want := range map[int]time.Duration{3 * SpareStep: 3 * probeSleep, 500 << 20: maxStepsWait} {
		synctest.Test(t, func(t *testing.T) {
			var n Node
			n.Observe(Sample{PeerLacksCPU: true})
			began, steps := time.Now(), n.BeginSteps()
			for ; size > 0; size -= SpareStep / 4 {
				steps.Advance(t.Context(), SpareStep/4)
			}
			if took := time.Since(began); took != want {
				t.Errorf("waited %v, want %v", took, want)
			}
		})
	}
}
