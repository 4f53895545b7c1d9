package member

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// fakeParts is one lane and one loop. The loop steps only when it is probed.
type fakeParts struct {
	indexer.Index
	lane      indexer.Progress
	loopSteps uint64
	loopHangs bool
}

func (f *fakeParts) AppendProgress(dst []indexer.Progress) []indexer.Progress {
	return append(dst, f.lane)
}

func (f *fakeParts) AppendLoopSteps(dst []uint64) []uint64 { return append(dst, f.loopSteps) }

func (f *fakeParts) ProbeLoop(int) {
	if !f.loopHangs {
		f.loopSteps++
	}
}

func TestWatchdog(t *testing.T) {
	const never = 20
	for _, c := range []struct {
		name    string
		before  func(f *fakeParts, poll int)
		elapsed []time.Duration // of the first polls; the last one repeats
		want    string
		at      int
	}{
		{"idle", func(f *fakeParts, _ int) { f.lane.Idle = true }, nil, "", never},
		{"starved: a step every other poll", func(f *fakeParts, poll int) { f.lane.Steps = uint64(poll / 2) }, nil, "", never},
		{"slow step after an idle poll", func(f *fakeParts, poll int) { f.lane.Idle, f.lane.Steps = poll%3 == 0, uint64(poll/3) }, nil, "", never},
		{"hung lane", func(*fakeParts, int) {}, nil, "lane 0", stallPolls},
		{"hung loop", func(f *fakeParts, _ int) { f.lane.Idle, f.loopHangs = true, true }, nil, "event loop 0", stallPolls},
		{"loop blocked by a hung lane", func(f *fakeParts, _ int) { f.loopHangs = true }, nil, "lane 0", stallPolls},
		{"paused process", func(f *fakeParts, poll int) { f.lane.Steps = uint64(max(poll, 2)) }, []time.Duration{pollEvery, pollEvery, time.Minute, pollEvery}, "", never},
		{"hung lane and a watchdog that is always late", func(*fakeParts, int) {}, []time.Duration{time.Minute}, "lane 0", stallPolls},
	} {
		f := &fakeParts{}
		w, got, at := newStallDetector(f, f), "", 0
		for ; at < never; at++ {
			c.before(f, at)
			elapsed := pollEvery
			if n := len(c.elapsed); n > 0 {
				elapsed = c.elapsed[min(at, n-1)]
			}
			if got = w.poll(elapsed); got != "" {
				break
			}
		}
		if got != c.want || at != c.at {
			t.Errorf("%s: %q at poll %d, want %q at poll %d", c.name, got, at, c.want, c.at)
		}
		f.lane.Steps++
		f.loopSteps++
		if got := w.poll(pollEvery); got != "" {
			t.Errorf("%s: %q is still stalled after a step", c.name, got)
		}
	}
}
