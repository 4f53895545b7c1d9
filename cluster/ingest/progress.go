package ingest

// AppendLoopSteps appends, for each loop, a number that changes whenever the loop does any work.
// It never waits for a loop. The writers must allow Written from any goroutine.
func (m *Manager) AppendLoopSteps(dst []uint64) []uint64 {
	for _, l := range m.loops {
		s := l.tl.Stats()
		steps := s.Wakeups + s.Messages + s.Tasks
		if m.hasWriters.Load() {
			steps += l.w.Written() // one large batch may take long behind a slow lane
		}
		dst = append(dst, steps)
	}
	return dst
}

// ProbeLoop posts an empty task to loop i, so that its step count changes unless it hangs.
func (m *Manager) ProbeLoop(i int) { m.loops[i].tl.Post(func() {}) }
