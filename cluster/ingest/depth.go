package ingest

// replayDepth estimates the size of an engine's replay buffer. The size is observable only after the buffer
// has rolled over: a request for all batches then returns a later first batch. Only the loop goroutine uses it.
type replayDepth struct {
	oldest  uint64 // first batch of the running replay; 0 = the buffer has not rolled over
	batches uint64 // the latest estimate; 0 = unknown
}

// began records the first batch of a replay that requested all batches from start on.
func (d *replayDepth) began(start, first uint64) {
	if d.oldest = 0; first > start+1 { // some publishers count from 1
		d.oldest = first
	}
}

// ended completes the estimate with the stream's latest batch, once the replay has caught up.
func (d *replayDepth) ended(latest uint64) {
	if d.oldest != 0 && latest >= d.oldest {
		d.batches = latest - d.oldest + 1
	}
	d.oldest = 0
}
