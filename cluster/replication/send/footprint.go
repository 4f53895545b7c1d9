package send

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Footprint returns the memory that Write accesses for the slot's next frame, so that the caller can prefetch
// it. It assumes that the frame has the same partition as the previous one.
func (w *writer) Footprint(g indexer.GroupID, number indexer.Slot) (f cpucache.Footprint) {
	t := w.f.table.Load()
	s := t.slots.get(g, number)
	if s == nil {
		return f
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.latest
	cpucache.Add(&f, &s.name)
	cpucache.Add(&f, &s.touched)
	cpucache.Add(&f, &s.replicas)
	cpucache.Add(&f, &s.local)
	cpucache.Add(&f, &s.touched[p/64])
	cpucache.Add(&f, &s.position[p])
	cpucache.Add(&f, &s.written[p])
	for _, pe := range t.routes(s, p) {
		if c := s.live(pe); c != nil {
			cpucache.Add(&f, &c.sess)
			cpucache.Add(&f, &c.open[p/64])
		}
		if pe.self() {
			w.f.owner.AddFootprint(&f, s.header(indexer.PartitionID(p), 0))
		}
	}
	return f
}
