package gate

import "time"

const (
	// refusalCost is about what net/http spends on a request that is refused. The gate cannot measure that time.
	refusalCost = 50 * time.Microsecond
	// maxWaste is by how much the refusals may outweigh the admitted queries. A burst after a stall stays below it.
	maxWaste = 1000 * refusalCost
	// maxRepayment bounds what one query repays, because its process may have been stopped meanwhile.
	maxRepayment = 20 * refusalCost
	// rationFor is how long the rationing outlasts the excess.
	rationFor = time.Second
)

// waste compares the time of the queries that were not served with that of the others. A client that repeats a refused
// query triples the load, so that the refusals alone can fill a node. Connections are rationed while they outweigh the
// admitted queries. A query that the connection queue turns away counts as what its refusal would have cost.
type waste struct {
	excess      time.Duration
	latest      time.Time // when a query last went unserved
	rationUntil time.Time
}

func (w *waste) add(now time.Time) {
	if now.Sub(w.latest) > rationFor {
		w.excess = 0
	}
	w.latest = now
	w.excess = min(w.excess+refusalCost, maxWaste)
	if w.excess == maxWaste {
		w.rationUntil = now.Add(rationFor)
	}
}

func (w *waste) repay(held time.Duration) { w.excess = max(0, w.excess-min(held, maxRepayment)) }

func (w *waste) rations(now time.Time) bool { return now.Before(w.rationUntil) }

// Ration says how many new connections with queries the gate can serve now.
type Ration struct {
	Applies bool // otherwise there is no limit
	// Stated is for the clients that state a timeout, and Unstated for the others. They wait in different queues.
	Stated, Unstated int
}

// Ration returns the current ration. It keeps the queues short, but not empty.
func (g *QueryGate) Ration() Ration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.waste.rations(time.Now()) {
		return Ration{}
	}
	places := 2 * SlotsPerCore * g.cfg.Cores()
	r := Ration{Applies: true, Stated: places, Unstated: places}
	for _, q := range g.queues.all {
		if q.timeout > 0 {
			r.Stated = max(0, r.Stated-q.Len())
		} else {
			r.Unstated = max(0, r.Unstated-q.Len())
		}
	}
	return r
}

// TurnedAway counts a query whose connection was closed unread. impatient is set if its client had left, and had
// stated no timeout.
func (g *QueryGate) TurnedAway(impatient bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if g.waste.rations(now) {
		g.totals.Refused++
	} else {
		g.totals.Abandoned++
	}
	if impatient {
		g.queues.clientLeft(0)
	}
	g.waste.add(now)
}
