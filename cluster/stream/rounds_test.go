package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// roundsCase is a move of 600 streams, all on offer at once. One processor adopts them in order.
type roundsCase struct {
	blocks     int
	commits    time.Duration // the three of a handover together
	stuckEvery int           // each such stream is never released
}

// play returns the time until the last stream has had its turn, the longest turn, and the number of rounds.
func (c roundsCase) play() (total, longest time.Duration, count int) {
	var rounds handoverRounds
	start := time.Unix(1e9, 0)
	now, processorFree := start, start
	hands := make([]handover, 600)
	ends := make([]time.Time, len(hands))
	for i := range hands {
		hands[i].phase = transfer.Standby
	}
	for ; hands[len(hands)-1].phase == transfer.Standby && now.Sub(start) < 5*time.Minute; now = now.Add(pollEvery) {
		if rounds.advance(now); rounds.began.Equal(now) {
			count++
		}
		for i := range hands {
			stuck := c.stuckEvery > 0 && i%c.stuckEvery == 0
			switch h := &hands[i]; {
			case h.phase == transfer.Standby && rounds.admits(h):
				h.phase = transfer.Subscribed
				adoption := 2*time.Millisecond + time.Duration(c.blocks)*300*time.Nanosecond
				processorFree = now.Add(max(processorFree.Sub(now), 0) + adoption)
				ends[i] = processorFree.Add(c.commits)
				longest = max(longest, ends[i].Sub(now))
			case h.phase == transfer.Subscribed && !stuck && !now.Before(ends[i]):
				h.phase = transfer.Steady
				rounds.noteAdoption(c.blocks)
			}
		}
	}
	return now.Sub(start), longest, count
}

func TestRoundsKeepPausesShortAndStreamsMoving(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		roundsCase
		within, longest time.Duration
		rounds          int
	}{
		"small caches":       {roundsCase{blocks: 128, commits: 90 * ms}, 6 * time.Second, 200 * ms, 45},
		"full caches":        {roundsCase{blocks: 62_500, commits: 60 * ms}, 40 * time.Second, 200 * ms, 300},
		"a slow log":         {roundsCase{blocks: 128, commits: 600 * ms}, 12 * time.Second, 700 * ms, 50},
		"some stuck streams": {roundsCase{blocks: 128, commits: 90 * ms, stuckEvery: 20}, 12 * time.Second, 200 * ms, 45},
	} {
		if total, longest, rounds := c.play(); total > c.within || longest > c.longest || rounds > c.rounds {
			t.Errorf("%s: %d rounds in %v, the longest of %v; want at most %d, %v and %v", name, rounds, total, longest, c.rounds, c.within, c.longest)
		}
	}
}
