package indexer

// CompleteIndex has every method that a node calls on its index. Its writers and readers are complete too. The
// constructors of package local accept any Index, and supply the methods that it lacks.
//
// A wrapper should embed this interface. One that embeds Index hides the other methods of the wrapped index.
type CompleteIndex interface {
	Index
	Capturer
	Occupancy
	ProgressReporter
	ReplicaCounter
	UseSampler
}

// CompleteWriter has every method that a node calls on a writer of its index.
type CompleteWriter interface {
	Writer
	// Coalesce lets frames wait until flush or Flush is called. The caller must do so soon after every Write.
	Coalesce() (flush func())
	// AppendMark appends a mark that represents all frames written so far. Lanes progress independently, so a
	// count of applied frames does not show which frames they are.
	AppendMark(dst []uint64) []uint64
	// Passed reports whether all frames of a mark are applied. It is safe for concurrent use.
	Passed(mark []uint64) bool
}
