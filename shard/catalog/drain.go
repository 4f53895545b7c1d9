package catalog

// Drainers is the set of parties that keep a worker unroutable. Each undoes only its own drain,
// so a pod that turns ready does not end an operator's maintenance.
type Drainers uint8

// The parties. Their numbers are stored in the Raft log.
const (
	ByOperator Drainers = 1 << iota
	ByDiscovery
)

// DrainPeriod is the time over which routers move the conversations of a drained worker, in Unix milliseconds of the
// node that took the command. With the zero value, they move at once. It needs protocol 16.
type DrainPeriod struct {
	Start int64 `msgpack:"Start"`
	End   int64 `msgpack:"End"`
}

// Drain adds parties to a worker's Drainers, or removes them.
type Drain struct {
	Worker string      `msgpack:"Instance"`
	By     Drainers    `msgpack:"By"`
	Undo   bool        `msgpack:"Undo,omitempty"`
	Period DrainPeriod `msgpack:"Period,omitempty"` // only for ByOperator
}

// Drain changes a worker's Drainers. Its slots and sources are not affected.
//
// A repeated drain can only shorten the period. Otherwise an engine that is safe to stop could get requests again.
func (c *Catalog) Drain(index uint64, d Drain) error {
	w := c.workers[d.Worker]
	if w == nil {
		return notFound("instance %s not found", d.Worker)
	}
	drainers := w.drainers | d.By
	if d.Undo {
		drainers = w.drainers &^ d.By
	}
	period := w.period
	switch {
	case drainers&ByOperator == 0:
		period = DrainPeriod{}
	case w.drainers&ByOperator == 0:
		period = d.Period
	case d.Period != DrainPeriod{}:
		period.End = min(period.End, max(d.Period.End, period.Start))
	}
	if drainers != w.drainers || period != w.period {
		c.changedWorker(index, w.worker)
		w.drainers = drainers
		w.period = period
	}
	return nil
}
