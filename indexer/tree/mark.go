package tree

// AppendMark appends a mark for Passed: the number of frames written to each lane so far. Comparing Written with
// Applied is not enough, because Applied sums over lanes and one lane may be ahead. Any goroutine may call it.
func (w *writer) AppendMark(dst []uint64) []uint64 {
	for _, r := range w.rings {
		dst = append(dst, r.written.Load())
	}
	return dst
}

// Passed reports whether all frames written before the mark are visible to readers. Any goroutine may call it.
func (w *writer) Passed(mark []uint64) bool {
	for i, r := range w.rings {
		if r.applied.Load() < mark[i] {
			w.index.threads[i].wakeIfParked() // the caller may hold a lock that keeps the writer from its flush
			return false
		}
	}
	return true
}
