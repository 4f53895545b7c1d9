package pacedfleet

// Mark has workers from to to-1 replace their marker with a new one, and returns its tokens.
// A marker is a prompt of one block, which is cheap to poll for.
func (f *Fleet) Mark(from, to int) []uint32 {
	f.marks++
	start := startOf(poolStarts - f.marks) // far from the requests, which may begin at the root too
	for _, w := range f.workers[from:to] {
		u := update{stored: span{start: start, to: 1, marker: uint64(f.marks)}}
		if w.marker.len() > 0 {
			u.removed = []span{w.marker}
		}
		w.marker = u.stored
		f.publish(w, u)
	}
	return f.tokens[start : start+f.PageSize]
}

// Heartbeat has every worker that has a marker remove it and store it again.
func (f *Fleet) Heartbeat() {
	for _, w := range f.workers {
		if w.marker.len() > 0 {
			f.publish(w, update{removed: []span{w.marker}, stored: w.marker})
		}
	}
}
