package indexer

// ProgressReporter is implemented by indexes that apply frames on goroutines of their own.
type ProgressReporter interface {
	// AppendProgress appends one entry per lane. It never waits for a lane.
	AppendProgress(dst []Progress) []Progress
}

// Progress distinguishes a busy lane from a hung one: a hung lane is not idle, and its Steps do not change.
type Progress struct {
	Steps uint64 // rises with every batch of frames and every request
	Idle  bool   // the lane has no work
}
