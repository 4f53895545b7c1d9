// Package gate admits a node's queries, and refuses those that it cannot serve in time.
//
// A Go server that lacks CPU queues its requests in the scheduler, where they delay events, heartbeats and Raft
// alike. A semaphore never sees that queue, because a short request runs to its end before the next one starts.
// The gate therefore gives the queries one turn at a time. After each it stays closed until the process has polled the
// network, which the runtime does when it has nothing else to run, or after about 10 ms (poll.go). An idle node
// loses microseconds. On a full one, all other work runs between two turns, and the excess queries wait here.
//
// The queue is first in, first out. It takes any burst. Once it has stood for longer than a query should wait, it
// refuses on arrival the queries that would wait longer than that.
package gate

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// MaxAway bounds the queries that wait for other nodes without a slot. Further ones keep
	// their slots, so a slow peer cannot make this node hold any number of prompts.
	MaxAway = 512
	// RouterTimeout is the routers' default.
	RouterTimeout = 250 * time.Millisecond
	// A client that states no timeout may be a batch job that gladly waits. RouterTimeout applies to it only
	// if the queue has lost a query within overloadFor.
	overloadFor = time.Second
)

// Errors of Gate.Enter.
var (
	ErrBusy     = errors.New("too many queries at the same time, try again")
	ErrCanceled = errors.New("request ended while it waited for its turn")
)

// Config is the configuration of a Gate.
type Config struct {
	Slots   int           // the queries that may run at the same time
	MaxWait time.Duration // for a slot
	Cores   int           // that run queries
	// GiveWay returns once the process's other work has had its turn. See AwaitPoll.
	GiveWay func()
}

// Totals counts the queries since New.
type Totals struct {
	Admitted, Refused uint64
	Abandoned         uint64 // their clients left before they were admitted
}

// Gate is safe for concurrent use.
type Gate struct {
	cfg    Config
	active sync.WaitGroup // admitted queries, and the goroutine of giveWay

	mu            sync.Mutex
	running, away int
	turn          time.Duration // per core
	spent         time.Duration // for which queries have held slots in the current turn
	afterReturn   time.Duration // moving mean of how long a query that was away holds a slot again
	givingWay     bool
	queue         list.List // of *waiter; empty while takesNew holds
	returning     list.List // the same for Ticket.Return
	lastWasNew    bool      // the latest waiter to get a slot came from queue
	standsSince   time.Time // when the queue was last empty
	dequeued      uint64    // the waiters that have got a slot
	lastLoss      time.Time // when a query was last refused, or its client left the queue
	totals        Totals
}

// waiter is a query in the queue.
type waiter struct {
	maxWait  time.Duration
	arrived  time.Time
	dequeued uint64        // Gate.dequeued at its arrival
	element  *list.Element // nil once it is admitted
	admitted chan struct{}
}

func (w *waiter) wait(ctx context.Context) {
	timer := time.NewTimer(w.maxWait)
	defer timer.Stop()
	select {
	case <-w.admitted:
	case <-ctx.Done():
	case <-timer.C:
	}
}

// endWait takes the waiter out of its queue, unless it has been given a slot. The caller holds Gate.mu.
func (w *waiter) endWait(queue *list.List) (hasSlot bool) {
	if w.element == nil {
		return true
	}
	queue.Remove(w.element)
	return false
}

// New returns an open gate.
func New(cfg Config) *Gate { return &Gate{cfg: cfg, turn: maxTurn} }

// Enter waits until a query may run. timeout is how long its client waits for the response, or 0 if that is unknown.
// Unless Enter fails, the caller must call Leave on the ticket.
func (g *Gate) Enter(ctx context.Context, timeout time.Duration) (Ticket, error) {
	w, err := g.arrive(ctx, timeout)
	if w != nil {
		err = g.await(ctx, w)
	}
	if err != nil {
		return Ticket{}, err
	}
	g.active.Add(1)
	return Ticket{gate: g, since: time.Now()}, nil
}

// arrive admits a query, refuses it, or returns its place in the queue.
func (g *Gate) arrive(ctx context.Context, timeout time.Duration) (*waiter, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if ctx.Err() != nil {
		g.totals.Abandoned++
		return nil, ErrCanceled
	}
	if g.takesNew() {
		g.running++
		g.totals.Admitted++
		return nil, nil
	}
	now := time.Now()
	if g.queue.Len() == 0 {
		g.standsSince = now
	}
	usualWait, maxWait := g.waits(now, timeout)
	// After a stall of the process, even a short queue has stood for long.
	stands := g.queue.Len() > g.cfg.Slots && now.Sub(g.standsSince) > usualWait
	if stands && g.expectedWait(now) > usualWait {
		g.totals.Refused++
		g.lastLoss = now
		return nil, ErrBusy
	}
	w := &waiter{maxWait: maxWait, arrived: now, dequeued: g.dequeued, admitted: make(chan struct{})}
	w.element = g.queue.PushBack(w)
	return w, nil
}

// waits returns how long a query should wait in a queue that stands, and how long it may. The rest of its client's
// timeout is for the network and the reads at other nodes.
func (g *Gate) waits(now time.Time, timeout time.Duration) (usual, longest time.Duration) {
	if timeout == 0 && now.Sub(g.lastLoss) >= overloadFor {
		return g.cfg.MaxWait, g.cfg.MaxWait
	}
	timeout = cmp.Or(timeout, RouterTimeout)
	return min(timeout/3, g.cfg.MaxWait), min(timeout/2, g.cfg.MaxWait)
}

// expectedWait assumes that queries get slots at the same rate as while the first one has waited.
func (g *Gate) expectedWait(now time.Time) time.Duration {
	first := g.queue.Front().Value.(*waiter)
	return now.Sub(first.arrived) / time.Duration(g.dequeued-first.dequeued+1) * time.Duration(g.queue.Len()+1)
}

func (g *Gate) await(ctx context.Context, w *waiter) error {
	w.wait(ctx)
	g.mu.Lock()
	defer g.mu.Unlock()
	hasSlot := w.endWait(&g.queue)
	switch {
	case ctx.Err() != nil:
		if hasSlot {
			g.freeSlot(0)
		}
		g.totals.Abandoned++
		g.lastLoss = time.Now()
		return ErrCanceled
	case hasSlot:
	case g.running+g.returning.Len()+g.queue.Len() < g.cfg.Slots: // only a slow poll has held it, which is no excess of queries
		g.running++
	default:
		g.totals.Refused++
		g.lastLoss = time.Now()
		return ErrBusy
	}
	g.totals.Admitted++
	return nil
}

func (g *Gate) isOpen() bool { return !g.givingWay && g.running < g.cfg.Slots }

// takesNew also requires that the queries that are away can be finished soon. Their first part is often the shorter one.
func (g *Gate) takesNew() bool {
	promised := time.Duration(g.away-g.cfg.Slots) * g.afterReturn
	return g.isOpen() && promised < maxPause*time.Duration(g.cfg.Cores)
}

// freeSlot ends the turn if it is spent, and otherwise passes the slot on. The caller holds mu.
func (g *Gate) freeSlot(held time.Duration) {
	g.running--
	g.spent += held
	if held > 0 && g.spent >= g.turn*time.Duration(g.cfg.Cores) && !g.givingWay {
		g.givingWay = true
		g.active.Go(g.giveWay)
	}
	g.admitWaiters()
}

func (g *Gate) giveWay() {
	began := time.Now()
	g.cfg.GiveWay()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.turn = nextTurn(g.turn, time.Since(began))
	g.givingWay = false
	g.spent = 0
	g.admitWaiters()
}

// admitWaiters alternates between the queues. Otherwise the queries would travel in a convoy, and all wait for
// other nodes at the same time.
func (g *Gate) admitWaiters() {
	for g.isOpen() {
		newWaits := g.queue.Len() > 0 && g.takesNew()
		switch {
		case g.returning.Len() > 0 && (g.lastWasNew || !newWaits):
			g.admitFirst(&g.returning)
			g.lastWasNew = false
		case newWaits:
			g.admitFirst(&g.queue)
			g.dequeued++
			g.lastWasNew = true
		default:
			return
		}
	}
}

func (g *Gate) admitFirst(queue *list.List) {
	w := queue.Remove(queue.Front()).(*waiter)
	w.element = nil
	g.running++
	close(w.admitted)
}

// Totals returns the counters.
func (g *Gate) Totals() Totals {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.totals
}

// Close waits for the admitted queries. None may enter any more.
func (g *Gate) Close() { g.active.Wait() }
