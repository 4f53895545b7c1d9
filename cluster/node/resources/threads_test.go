package resources

import (
	"context"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

// kernel returns the cores that a process gets with some runnable threads.
type kernel func(runnable float64) float64

func underQuota(cores float64) kernel { return func(n float64) float64 { return min(n, cores) } }

// perThread has no cgroups, so a process gets more CPU with more threads.
func perThread(share float64) kernel { return func(n float64) float64 { return n * share } }

// threadedProcess has a number of threads, and work for some cores.
type threadedProcess struct {
	threadLimiter
	threads, most int
	queries       float64
}

func newThreadedProcess(most int) *threadedProcess {
	return &threadedProcess{threads: most, most: most, queries: 50}
}

// run returns the numbers of threads in each interval, and the mean of the cores that the process got.
func (p *threadedProcess) run(d time.Duration, demand float64, gets kernel) (threads []int, cores float64) {
	for range d / sampleInterval {
		runnable := float64(p.threads)
		running := gets(runnable)
		if running > demand {
			runnable *= demand / running
			running = demand
		}
		if gets(demand) == demand {
			runnable = running
		}
		cores += running
		p.threads = min(p.next(p.threads, threadSample{running: running, waiting: runnable - running, queries: p.queries}), p.most)
		threads = append(threads, p.threads)
	}
	return threads, cores / float64(len(threads))
}

func median(threads []int) int { return slices.Sorted(slices.Values(threads))[len(threads)/2] }

func TestThreadsFollowTheCPUThatTheProcessGets(t *testing.T) {
	for _, c := range []struct {
		name       string
		most, want int
		demand     float64
		gets       kernel
	}{
		{"idle", 64, 64, 0.01, underQuota(64)},
		{"saturated, with a core for each thread", 64, 64, 100, underQuota(64)},
		{"a little work on a busy host", 4, 4, 0.05, perThread(0.3)},
		{"a third of a core", 4, 1, 100, underQuota(0.33)},
		{"a quota of a quarter", 2, 1, 100, underQuota(0.25)},
		{"the chart's request on a full host", 4, 2, 100, underQuota(1)},
		{"twice a large request", 32, 32, 100, underQuota(16)},
		{"no limit on a full host", 192, 8, 100, underQuota(4)},
	} {
		threads, cores := newThreadedProcess(c.most).run(time.Minute, c.demand, c.gets)
		if median(threads) != c.want || slices.Min(threads) != c.want {
			t.Errorf("%s: %v, want %d threads", c.name, threads, c.want)
		}
		if want := min(c.demand, c.gets(float64(c.most))); cores < 0.99*want {
			t.Errorf("%s: %.2f cores, want %.2f", c.name, cores, want)
		}
	}
}

func TestLimitEndsWithItsCause(t *testing.T) {
	for _, c := range []struct {
		demand float64
		within time.Duration
	}{{100, 2 * time.Second}, {0.01, 12 * time.Second}} {
		for offset := range time.Duration(2 * holdSamples) {
			p := newThreadedProcess(64)
			p.run(time.Minute+offset*sampleInterval, 100, underQuota(0.25))
			if threads, _ := p.run(c.within, c.demand, underQuota(64)); p.threads != 64 {
				t.Errorf("demand %v: %v", c.demand, threads)
			}
		}
	}
}

func TestLimitDoesNotFeedOnItself(t *testing.T) {
	for _, share := range []float64{0.3, 0.4, 0.5, 0.9} {
		threads, _ := newThreadedProcess(64).run(10*time.Minute, 100, perThread(share))
		if want := min(int(2*share*64), 64); slices.Min(threads) < want {
			t.Errorf("each thread gets %v cores: down to %d threads, want %d", share, slices.Min(threads), want)
		}
	}
}

func TestOtherWorkKeepsItsThreads(t *testing.T) {
	p := newThreadedProcess(4)
	p.run(time.Minute, 100, perThread(0.1))
	p.queries = 0.1
	p.run(12*time.Second, 100, perThread(0.1))
	if threads, _ := p.run(time.Minute, 100, perThread(0.1)); slices.Min(threads) != 4 {
		t.Errorf("%v", threads)
	}
}

func TestExitedThreadGivesNoSample(t *testing.T) {
	before := threadTimes{at: time.Now(), ran: time.Hour, waited: time.Hour}
	if s, ok := (threadTimes{at: before.at.Add(time.Second), ran: time.Minute, waited: 2 * time.Hour}).since(before); ok {
		t.Errorf("%+v", s)
	}
}

// The rule rests on the kernel's statistics, and on the runtime's following a change.
func TestRealThreadsWaitAndAreLimited(t *testing.T) {
	most := 16 * runtime.NumCPU()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(most))
	t.Setenv("GOMAXPROCS", "set")
	await := func(what string, holds func(threads int) bool) {
		for deadline := time.Now().Add(time.Minute); !holds(runtime.GOMAXPROCS(0)); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: %d of %d threads", what, runtime.GOMAXPROCS(0), most)
			}
		}
	}
	var all sync.WaitGroup
	defer all.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	began := time.Now()
	queryTime := func() time.Duration { return 50 * time.Since(began) }
	all.Go(func() { AdaptThreads(ctx, slog.New(slog.DiscardHandler), queryTime) })
	for range most - 1 {
		all.Go(func() {
			for ctx.Err() == nil {
			}
		})
	}
	await("under load", func(threads int) bool { return threads < most/2 })
	if got := ConfiguredThreads(); got != most {
		t.Errorf("%d threads are configured, want %d", got, most)
	}
	stop()
	await("at the end", func(threads int) bool { return threads == most })
}
