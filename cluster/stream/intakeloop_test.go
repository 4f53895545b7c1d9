package stream

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// idleLoop runs no timers.
type idleLoop struct{ transport.Loop }

func (idleLoop) Now() time.Time                                  { return time.Now() }
func (idleLoop) SetCongested(bool)                               {}
func (idleLoop) AfterFunc(time.Duration, func()) transport.Timer { return nil }

// idleEngine records its pings.
type idleEngine struct {
	flowOwner
	pingedSocket
}

type pingedSocket struct {
	transport.Socket
	pings []time.Time
}

func (s *pingedSocket) Ping()                      { s.pings = append(s.pings, time.Now()) }
func (e *idleEngine) FlowSocket() transport.Socket { return &e.pingedSocket }
func (e *idleEngine) Move() flowMove               { return flowStaying }

func TestCongestionPingsIdleStreamsAtABoundedRate(t *testing.T) {
	const tick, run = 200 * time.Millisecond, 20 * time.Second
	for count, longestGap := range map[int]time.Duration{500: silentAfter, 1000: time.Second + tick, 5000: 6 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var node admission.Node
			streams := make([]*flow, count)
			engines := make([]idleEngine, count)
			l := newIntakeLoop(intakeConfig{Transport: idleLoop{}, Node: &node, Loops: 1, Streams: slices.Values(streams), Sources: func() int { return count }})
			for i := range streams {
				streams[i] = new(l.NewFlow(&engines[i]))
			}
			for range run / tick {
				node.Observe(admission.Sample{Late: true})
				l.Tick(time.Now())
				for _, s := range streams {
					s.OnPong(true)
				}
				time.Sleep(tick)
			}
			pings := 0
			for i := range engines {
				times := append(engines[i].pings, time.Now())
				pings += len(times) - 1
				for j := 1; j < len(times); j++ {
					if gap := times[j].Sub(times[j-1]); gap > longestGap {
						t.Fatalf("%d streams: %v between two pings", count, gap)
					}
				}
				if len(times) < 3 {
					t.Fatalf("%d streams: stream %d had %d pings", count, i, len(times)-1)
				}
			}
			if pings > int((run+maxPingBurst)/pingSpacing) {
				t.Errorf("%d streams: %d pings in %v", count, pings, run)
			}
		})
	}
}
