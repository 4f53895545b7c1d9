package gate

import (
	"context"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const queryTime = time.Millisecond

func oneCore() int { return 1 }

// node has one core in virtual time, on which other work takes some time after each turn.
type node struct {
	*QueryGate
	otherWork atomic.Int64 // a time.Duration
	queries   sync.WaitGroup

	mu                          sync.Mutex
	longestWait, refusalsWaited time.Duration
}

func withNode(t *testing.T, test func(*testing.T, *node)) {
	synctest.Test(t, func(t *testing.T) {
		n := new(node)
		n.QueryGate = New(Config{Slots: 1, Cores: oneCore, MaxWait: time.Second, GiveWay: func() { time.Sleep(time.Duration(n.otherWork.Load())) }})
		defer n.Close()
		test(t, n)
	})
}

// play sends queries at an interval, and returns their totals.
func (n *node) play(queries int, interval, timeout time.Duration) Totals {
	before := n.Totals()
	for range queries {
		n.queries.Go(func() {
			began := time.Now()
			ticket, err := n.Enter(context.Background(), timeout, 0)
			n.mu.Lock()
			n.longestWait = max(n.longestWait, time.Since(began))
			if err != nil {
				n.refusalsWaited += time.Since(began)
			}
			n.mu.Unlock()
			time.Sleep(queryTime)
			ticket.Leave()
		})
		time.Sleep(interval)
	}
	n.queries.Wait()
	after := n.Totals()
	return Totals{Admitted: after.Admitted - before.Admitted, Refused: after.Refused - before.Refused}
}

func TestBurstThatCanBeServedInTimeIsNotRefused(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		for timeout, burst := range map[time.Duration]int{RouterTimeout: 120, 0: 900, time.Minute: 900} {
			if got := n.play(burst, 0, timeout); got.Refused > 0 {
				t.Errorf("timeout %v: %+v", timeout, got)
			}
		}
	})
}

func TestOnlyTheExcessIsRefusedAndAtOnce(t *testing.T) {
	for _, factor := range []int{2, 5} {
		withNode(t, func(t *testing.T, n *node) {
			const capacity = 3000
			got := n.play(factor*capacity, queryTime/time.Duration(factor), RouterTimeout)
			if got.Admitted < capacity || n.longestWait > RouterTimeout/2 {
				t.Errorf("factor %d: %+v, with waits of up to %v", factor, got, n.longestWait)
			}
			if mean := n.refusalsWaited / time.Duration(got.Refused); mean > 5*time.Millisecond {
				t.Errorf("factor %d: a refusal took %v", factor, mean)
			}
			if got := n.play(100, 2*queryTime, RouterTimeout); got.Refused > 0 {
				t.Errorf("after the surge: %+v", got)
			}
		})
	}
}

func TestClientsWithoutATimeoutAreRefusedOnlyOnceTheyLeave(t *testing.T) {
	for _, stays := range []time.Duration{time.Minute, RouterTimeout} {
		withNode(t, func(t *testing.T, n *node) {
			const connections = 400
			for range connections {
				n.queries.Go(func() {
					for range 10 {
						ctx, cancel := context.WithTimeout(t.Context(), stays)
						ticket, _ := n.Enter(ctx, 0, 0)
						time.Sleep(queryTime)
						ticket.Leave()
						cancel()
					}
				})
			}
			n.queries.Wait()
			if got := n.Totals(); (got.Refused > 0) != (stays == RouterTimeout) || got.Abandoned > connections {
				t.Errorf("clients stay for %v: %+v", stays, got)
			}
		})
	}
}

func TestQueriesGiveWayButKeepAShare(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		const pause = 2 * maxPause
		n.otherWork.Store(int64(pause))
		turns := uint64(4000 * queryTime / (pause + queryTime))
		if got := n.play(4000, queryTime, RouterTimeout); got.Admitted < turns || got.Admitted > 2*turns {
			t.Errorf("%+v in %d turns", got, turns)
		}
		n.otherWork.Store(int64(queryTime))
		time.Sleep(pause)
		if got := n.play(1000, 3*queryTime/2, RouterTimeout); got.Refused > 0 {
			t.Errorf("the turns have not grown again: %+v", got)
		}
	})
}

func TestSlowPollAloneRefusesNothing(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.otherWork.Store(int64(time.Second))
		if got := n.play(20, RouterTimeout, RouterTimeout); got.Refused > 0 {
			t.Errorf("%+v", got)
		}
	})
}

func TestQueriesThatReturnTogetherGiveWay(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		const queries = 100
		var finished, pauses atomic.Int32
		n.cfg.GiveWay = func() { pauses.Add(1) }
		for range queries {
			n.queries.Go(func() {
				ticket, _ := n.Enter(t.Context(), 0, 0)
				defer ticket.Leave()
				ticket.StepAway()
				time.Sleep(queryTime)
				if ticket.Return(t.Context()) == nil {
					time.Sleep(queryTime)
					finished.Add(1)
				}
			})
		}
		n.queries.Wait()
		synctest.Wait()
		if finished.Load() != queries || pauses.Load() != int32(queries*queryTime/maxTurn) {
			t.Errorf("%d queries and %d pauses", finished.Load(), pauses.Load())
		}
	})
}

func TestQueriesWhoseWorkComesLastAreFinishedInTime(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		for range 6000 {
			n.queries.Go(func() {
				began := time.Now()
				ticket, err := n.Enter(t.Context(), RouterTimeout, 0)
				defer ticket.Leave()
				ticket.StepAway()
				time.Sleep(10 * queryTime)
				if err == nil && (ticket.Return(t.Context()) != nil || time.Since(began) > RouterTimeout*3/4) {
					t.Errorf("a query has waited for %v", time.Since(began))
				}
				time.Sleep(queryTime)
			})
			time.Sleep(queryTime / 3)
		}
		n.queries.Wait()
		if got := n.Totals(); got.Admitted < 2000 {
			t.Errorf("%+v", got)
		}
	})
}

// As on a real node, the pauses take most of the time, and a query's last part is longer than its first.
func TestReturningQueriesDoNotPileUp(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.otherWork.Store(int64(maxPause * 3 / 4))
		var returned, waited atomic.Int64
		for range 10_000 {
			n.queries.Go(func() {
				ticket, err := n.Enter(t.Context(), RouterTimeout, 0)
				if err != nil {
					return
				}
				defer ticket.Leave()
				time.Sleep(queryTime / 20)
				ticket.StepAway()
				time.Sleep(queryTime)
				began := time.Now()
				if ticket.Return(t.Context()) == nil {
					returned.Add(1)
					waited.Add(int64(time.Since(began)))
				}
				time.Sleep(queryTime / 8)
			})
			time.Sleep(queryTime / 3)
		}
		n.queries.Wait()
		if mean := time.Duration(waited.Load() / max(1, returned.Load())); returned.Load() < 3000 || mean > maxPause {
			t.Errorf("%d queries returned, and waited %v on average", returned.Load(), mean)
		}
	})
}

// Clients leave at random times, and queries wait for other nodes.
func TestSlotsAreNeitherExceededNorLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slots, queries = 3, 2000
		g := New(Config{Slots: slots, Cores: oneCore, MaxWait: 20 * queryTime, GiveWay: func() { time.Sleep(queryTime) }})
		random := rand.New(rand.NewPCG(1, 1))
		var running atomic.Int32
		var all sync.WaitGroup
		for i := range queries {
			stays := time.Duration(random.IntN(40)) * queryTime
			all.Go(func() {
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), stays)
				defer cancel()
				ticket, err := g.Enter(ctx, 0, 0)
				defer ticket.Leave()
				if err != nil {
					return
				}
				if n := running.Add(1); n > slots || stays == 0 || time.Since(began) > stays {
					t.Errorf("%d queries run, one after %v for a client that stays %v", n, time.Since(began), stays)
				}
				time.Sleep(5 * queryTime)
				running.Add(-1)
				if i%2 == 0 {
					ticket.StepAway()
					time.Sleep(queryTime)
				}
				if i%4 == 0 && ticket.Return(ctx) != nil && ctx.Err() == nil {
					t.Error("an admitted query was refused")
				}
			})
			time.Sleep(time.Duration(random.IntN(2)) * queryTime)
		}
		all.Wait()
		g.Close()
		got := g.Totals()
		if got.Admitted+got.Refused+got.Abandoned != queries || min(got.Admitted, got.Refused, got.Abandoned) == 0 {
			t.Errorf("%+v", got)
		}
		if g.running != 0 || g.away != 0 || g.queues.next() != nil || g.returning.Len() != 0 {
			t.Errorf("%d run, %d are away, or some wait", g.running, g.away)
		}
	})
}

// The gate rests on this behavior of the runtime. With runtime.Gosched alone, the reader hardly ever runs.
func TestAwaitPollLetsReadersRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	read := make(chan struct{}, 1)
	go func() {
		defer close(read)
		for buffer := make([]byte, 1); ; read <- struct{}{} {
			if _, err := r.Read(buffer); err != nil {
				return
			}
		}
	}()
	const writes = 200
	prompt := 0
	for range writes {
		if _, err := w.WriteString("x"); err != nil {
			t.Fatal(err)
		}
		AwaitPoll()
		prompt += len(read)
		<-read // so that a thread that the kernel stops misses only one write
	}
	if prompt < writes*3/4 {
		t.Errorf("the reader ran after %d of %d writes", prompt, writes)
	}
}
