package raftlog

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

func TestHeartbeatsAlignWithoutLongerGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, rng := beats{every: 200 * time.Millisecond}, rand.New(rand.NewPCG(1, 2))
		aligned := 0
		for range 100 {
			last := time.Now()
			time.Sleep(b.every/2 + time.Duration(rng.Int64N(int64(b.every/2)))) // as Raft does
			b.await("a")
			if gap := time.Since(last); gap > 220*time.Millisecond {
				t.Fatalf("a gap of %v", gap)
			}
			if time.Now().UnixNano()%int64(b.every) == 0 {
				aligned++
			}
		}
		if aligned < 90 {
			t.Errorf("%d of 100 heartbeats are aligned", aligned)
		}

		began := time.Now()
		time.AfterFunc(time.Millisecond, func() { b.hurry() })
		b.await("a")
		b.await("a")
		if waited := time.Since(began); waited != time.Millisecond {
			t.Errorf("a proof has waited for %v", waited-time.Millisecond)
		}
	})
}
