// Package gate admits a node's queries, and refuses those that it cannot serve in time.
//
// A Go server that lacks CPU queues its requests in the scheduler, where they delay events, heartbeats and Raft
// alike. A semaphore never sees that queue, because a short request runs to its end before the next one starts.
// The gate therefore gives the queries one turn at a time. After each it stays closed until the process has polled the
// network, which the runtime does when it has nothing else to run, or after about 10 ms (poll.go). An idle node
// loses microseconds. On a full one, all other work runs between two turns, and the excess queries wait here (queue.go).
// If refusing them takes more time than serving the others, they wait before their connections are opened (ration.go).
package gate

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// SlotsPerCore is the default of Config.Slots.
	SlotsPerCore = 4
	// MaxAway bounds the queries that wait for other nodes without a slot. Further ones keep
	// their slots, so a slow peer cannot make this node hold any number of prompts.
	MaxAway = 512
	// RouterTimeout is the routers' default.
	RouterTimeout = 250 * time.Millisecond
)

// Errors of QueryGate.Enter.
var (
	ErrBusy     = errors.New("too many queries at the same time, try again")
	ErrCanceled = errors.New("request ended while it waited for its turn")
)

// Config is the configuration of a QueryGate.
type Config struct {
	Slots   int           // the queries that may run at the same time; 0 = SlotsPerCore
	MaxWait time.Duration // for a slot
	Cores   func() int    // that run queries now
	GiveWay func()        // returns once the process's other work has had its turn; see AwaitPoll
}

// Totals counts the queries since New.
type Totals struct {
	Admitted, Refused uint64
	Abandoned         uint64 // their clients left before they were admitted
}

// QueryGate is safe for concurrent use.
type QueryGate struct {
	cfg    Config
	active sync.WaitGroup // admitted queries, and the goroutine of giveWay

	mu            sync.Mutex
	cores, slots  int // at the latest arrival
	running, away int
	turn          time.Duration // per core
	spent         time.Duration // of the current turn
	givingWay     bool
	queues        queues // all empty while takesNew holds
	returning     *queue // the one of Ticket.Return
	lastWasNew    bool   // the latest waiter to get a slot was not returning
	waste         waste
	totals        Totals
}

// New returns an open gate.
func New(cfg Config) *QueryGate {
	return &QueryGate{cfg: cfg, turn: maxTurn, returning: new(queue)}
}

// Enter waits until a query with a body of size bytes may run. timeout is how long its client waits for the response,
// or 0 if that is unknown. Unless Enter fails, the caller must call Leave on the ticket.
func (g *QueryGate) Enter(ctx context.Context, timeout time.Duration, size int) (Ticket, error) {
	return g.enter(ctx, timeout, size, &g.totals)
}

// EnterUncounted is Enter for a request that Totals omits.
func (g *QueryGate) EnterUncounted(ctx context.Context, timeout time.Duration, size int) (Ticket, error) {
	return g.enter(ctx, timeout, size, new(Totals))
}

func (g *QueryGate) enter(ctx context.Context, timeout time.Duration, size int, totals *Totals) (Ticket, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cores = g.cfg.Cores()
	g.slots = cmp.Or(g.cfg.Slots, SlotsPerCore*g.cores)
	g.admitWaiters() // there may be more slots now
	q := g.queues.of(min(timeout, 4*g.cfg.MaxWait), size)
	var err error
	switch {
	case ctx.Err() != nil:
		totals.Abandoned++
		err = ErrCanceled
	case g.takesNew():
		g.takeSlot(q)
	default:
		err = g.await(ctx, q, timeout, totals)
	}
	if err != nil {
		g.waste.add(time.Now())
		return Ticket{}, err
	}
	totals.Admitted++
	g.active.Add(1)
	return Ticket{gate: g, timeout: timeout, class: q, queue: q, since: time.Now()}, nil
}

// await gets a slot through a queue, and counts a failure.
func (g *QueryGate) await(ctx context.Context, q *queue, timeout time.Duration, totals *Totals) error {
	assumed := cmp.Or(timeout, 3*g.cfg.MaxWait)
	if timeout == 0 && time.Now().Before(g.queues.impatientUntil) {
		assumed = RouterTimeout
	}
	// While connections are rationed, a query waits instead. Its client would send the next one as soon as it is refused.
	if !q.accepts(assumed, g.cfg.MaxWait, g.slots) && !g.waste.rations(time.Now()) {
		totals.Refused++
		return ErrBusy
	}
	hasSlot := q.wait(ctx, &g.mu, min(assumed/2, g.cfg.MaxWait))
	switch {
	case ctx.Err() != nil:
		if hasSlot {
			g.freeSlot(q, 0)
		}
		g.queues.clientLeft(timeout)
		totals.Abandoned++
		return ErrCanceled
	case hasSlot:
	case g.running+g.returning.Len()+q.Len() < g.slots: // only a slow poll has held it, which is no excess of queries
		g.takeSlot(q)
	default:
		totals.Refused++
		return ErrBusy
	}
	return nil
}

func (g *QueryGate) isOpen() bool { return !g.givingWay && g.running < g.slots }

// takesNew also requires that the queries that are away can be finished soon. Their first part is often the shorter one.
func (g *QueryGate) takesNew() bool {
	promised := time.Duration(g.away-g.slots) * g.returning.cost
	return g.isOpen() && promised < maxPause*time.Duration(g.cores)
}

// takeSlot charges the turn in advance, so that long queries do not overrun it in every slot. The caller holds mu.
func (g *QueryGate) takeSlot(q *queue) {
	g.running++
	g.spend(q.advance())
}

// freeSlot charges the rest, and passes the slot on unless the turn ends.
func (g *QueryGate) freeSlot(q *queue, held time.Duration) {
	g.running--
	g.spend(max(0, held-q.advance()))
	learn(&q.cost, held)
	g.waste.repay(held)
	g.admitWaiters()
}

// spend uses up a part of the turn. After the last one, the gate gives way.
func (g *QueryGate) spend(d time.Duration) {
	g.spent += d
	if d > 0 && g.spent >= g.turn*time.Duration(g.cores) && !g.givingWay {
		g.givingWay = true
		g.active.Go(g.giveWay)
	}
}

func (g *QueryGate) giveWay() {
	began := time.Now()
	g.cfg.GiveWay()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.turn = nextTurn(g.turn, time.Since(began))
	g.givingWay = false
	g.spent = 0
	g.admitWaiters()
}

// admitWaiters alternates between new and returning queries. With a share of the time instead, the returning ones
// would pile up whenever their part is the longer one, and wait for a second time.
func (g *QueryGate) admitWaiters() {
	for g.isOpen() {
		q := g.queues.next()
		newWaits := q != nil && g.takesNew()
		switch {
		case g.returning.Len() > 0 && (g.lastWasNew || !newWaits):
			q = g.returning
		case newWaits:
			g.queues.charge(q)
		default:
			return
		}
		g.lastWasNew = q != g.returning
		q.wakeFirst()
		g.takeSlot(q)
	}
}

// Totals returns the counters.
func (g *QueryGate) Totals() Totals {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.totals
}

// Close waits for the admitted queries. None may enter any more.
func (g *QueryGate) Close() { g.active.Wait() }
