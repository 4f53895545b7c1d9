package admission

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestManualHasTheLimits(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/design/pressure.md")
	if err != nil {
		t.Fatal(err)
	}
	for level := range Starved + 1 {
		row := fmt.Sprintf("| %v | %d |\n", level, Pressure{Level: level}.CatchUpLimit(limitsUpTo, 1))
		if !strings.Contains(string(manual), row) {
			t.Errorf("the manual lacks the row %s", row)
		}
	}
}

func TestAdoptionsWaitForATurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n Node
		var granted, refused atomic.Int64
		want := func(g, r int64) {
			t.Helper()
			if synctest.Wait(); granted.Load() != g || refused.Load() != r {
				t.Fatalf("%d granted and %d refused, want %d and %d", granted.Load(), refused.Load(), g, r)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		for range 8 {
			go func() {
				if n.BeginAdoption(ctx) == nil {
					granted.Add(1)
				} else {
					refused.Add(1)
				}
			}()
		}
		want(4, 0)
		n.EndAdoption(1 << 20)
		want(5, 0)
		cancel()
		want(5, 3)
	})
}

func TestAdoptionsGrowWithTheirBurst(t *testing.T) {
	for name, c := range map[string]struct {
		burst, blocks int
		level         Level
		want          int64
	}{
		"a small fleet":   {burst: 300, blocks: 128, want: 4},
		"a large fleet":   {burst: 1600, blocks: 128, want: 20},
		"a huge fleet":    {burst: 10_000, blocks: 128, want: maxAdoptions},
		"medium caches":   {burst: 1600, blocks: 25_000, want: 10},
		"full caches":     {burst: 1600, blocks: 62_500, want: 4},
		"failed attempts": {burst: 1600, blocks: -1, want: 4},
		"a full node":     {burst: 1600, blocks: 128, level: Full, want: 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			var n Node
			var running atomic.Int64
			begin := func(adoptions int) {
				for range adoptions {
					go func() {
						if n.BeginAdoption(t.Context()) == nil {
							running.Add(1)
						}
					}()
				}
				synctest.Wait()
			}
			end := func(adoptions int) {
				for range adoptions {
					running.Add(-1)
					n.EndAdoption(c.blocks)
					synctest.Wait()
				}
			}
			n.Observe(Sample{Streams: c.level})
			begin(c.burst)
			if end(100); running.Load() != c.want {
				t.Errorf("%s: %d adoptions run, want %d", name, running.Load(), c.want)
			}
			end(c.burst - 100)
			begin(100)
			if end(10); running.Load() > 4 {
				t.Errorf("%s: %d adoptions run in the next, small burst", name, running.Load())
			}
		})
	}
}

// A failover has 400 full caches, each of which takes 50 ms.
func TestAdoptionsFollowTheLoops(t *testing.T) {
	for name, c := range map[string]struct {
		level  Level
		blocks int
		free   int64  // bytes; 0 = unlimited
		want   [3]int // the most at once, with 1, 4 and 40 loops
	}{
		"spare capacity":    {blocks: 62_500, want: [3]int{4, 4, 40}},
		"a full node":       {blocks: 62_500, level: Full, want: [3]int{4, 4, 4}},
		"little memory":     {blocks: 62_500, free: 20 << 20, want: [3]int{4, 4, 10}},
		"the owners refuse": {blocks: -1, want: [3]int{4, 4, 4}},
	} {
		for i, loops := range []int{1, 4, 40} {
			synctest.Test(t, func(t *testing.T) {
				const caches, each = 400, 50 * time.Millisecond
				var n Node
				n.SetLoops(loops)
				if c.free > 0 {
					n.Buffers.Free = func() int64 { return c.free }
				}
				var running atomic.Int64
				var adoptions sync.WaitGroup
				for range caches {
					adoptions.Go(func() {
						if n.BeginAdoption(t.Context()) == nil {
							running.Add(1)
							time.Sleep(each)
							running.Add(-1)
							n.EndAdoption(c.blocks)
						}
					})
				}
				most, rounds := 0, 0
				for time.Sleep(each / 2); running.Load() > 0; time.Sleep(each) {
					n.Observe(Sample{Streams: c.level})
					most = max(most, int(running.Load()))
					rounds++
				}
				adoptions.Wait()
				if want := c.want[i]; most != want || rounds > caches/want+4 {
					t.Errorf("%s, %d loops: at most %d at once in %d rounds, want %d", name, loops, most, rounds, want)
				}
			})
		}
	}
}
