package catalog

// Drainers is the set of parties that keep a worker unroutable. Each undoes only its own drain,
// so a pod that turns ready does not end an operator's maintenance.
type Drainers uint8

// The parties. Their numbers are stored in the Raft log.
const (
	ByOperator Drainers = 1 << iota
	ByDiscovery
)

// Drain adds parties to a worker's Drainers, or removes them.
type Drain struct {
	Worker string   `msgpack:"Instance"`
	By     Drainers `msgpack:"By"`
	Undo   bool     `msgpack:"Undo,omitempty"`
}

// Drain changes a worker's Drainers. Its slots and sources are not affected.
func (c *Catalog) Drain(index uint64, d Drain) error {
	w := c.workers[d.Worker]
	if w == nil {
		return notFound("instance %s not found", d.Worker)
	}
	drainers := w.drainers | d.By
	if d.Undo {
		drainers = w.drainers &^ d.By
	}
	if drainers != w.drainers {
		c.changedWorker(index, w.worker)
		w.drainers = drainers
	}
	return nil
}
