package ingest

// replayDepth measures an engine's replay buffer, which shows only when a request for all
// batches is answered from a later one.
type replayDepth struct {
	oldest  uint64 // first batch of the running replay; 0 = the buffer has not rolled over
	batches uint64 // 0 = not known
}

// began takes the first batch of a replay that asked for everything from start on.
func (d *replayDepth) began(start, first uint64) {
	if d.oldest = 0; first > start+1 { // some publishers count from 1
		d.oldest = first
	}
}

// ended takes the latest batch when the replay has caught up.
func (d *replayDepth) ended(latest uint64) {
	if d.oldest != 0 && latest >= d.oldest {
		d.batches = latest - d.oldest + 1
	}
	d.oldest = 0
}
