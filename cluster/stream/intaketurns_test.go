package stream

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// backloggedEngine never responds to a ping, so its stream stays behind.
type backloggedEngine struct{ idleEngine }

func (*backloggedEngine) OnLag(bool)       {}
func (*pingedSocket) SetIntake(bool, bool) {}

// All 400 streams of a congested node are paused. However many loops they are on, the same few are read.
func TestLoopsShareTheTurnsOfTheirNode(t *testing.T) {
	const streams = 400
	for level, want := range map[admission.Level]int{admission.Behind: 4, admission.Full: 1, admission.Starved: 0} {
		for _, loops := range []int{1, 4, 40} {
			synctest.Test(t, func(t *testing.T) {
				var node admission.Node
				all := make([]*flow, streams)
				var steps []func()
				for own := range slices.Chunk(all, streams/loops) {
					l := newIntakeLoop(intakeConfig{
						Transport: idleLoop{},
						Node:      &node,
						Loops:     loops,
						Streams:   slices.Values(own),
						Sources:   func() int { return len(own) },
						Publish:   func(time.Time, []lateFlow) {},
						Frames:    func() (written, applied uint64) { return 0, 0 },
					})
					for i := range own {
						own[i] = new(l.NewFlow(new(backloggedEngine)))
					}
					steps = append(steps, l.step)
				}
				// The backlogs begin in an order that jumps between the loops.
				byAge := make([]*flow, streams)
				for i := range byAge {
					s := all[i*37%streams]
					byAge[i] = s
					time.Sleep(time.Millisecond)
					now := s.loop.clock(time.Now())
					s.meter.OnDrained(now)
					s.verify(now)
					s.watch.State = admission.Paused
				}
				time.Sleep(time.Second)
				for range 3 {
					node.Observe(admission.Sample{Streams: level, Late: true})
					for _, step := range steps {
						step()
					}
					time.Sleep(admission.StepEvery)
				}
				read := slices.DeleteFunc(slices.Clone(byAge), func(s *flow) bool { return s.watch.State == admission.Paused })
				if !slices.Equal(read, byAge[streams-want:]) {
					t.Errorf("%v, %d loops: %d streams are read, want the %d smallest backlogs", level, loops, len(read), want)
				}
			})
		}
	}
}
