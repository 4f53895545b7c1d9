package sim

import (
	"fmt"
	"sync"

	"github.com/kvcluster/kvcluster/indexer"
)

// watched is an index into which the driver looks, and whose frames are judged.
type watched struct {
	indexer.Index
	wrong func(problem string)
	mu    struct {
		sync.Mutex
		reader indexer.Reader // nil once the index is closed
		labels labels
	}
}

func newWatched(x indexer.Index, wrong func(problem string)) *watched {
	w := &watched{Index: x, wrong: wrong}
	w.mu.reader, w.mu.labels = x.NewReader(), labels{}
	return w
}

// match asks the index; one that is closed has no answer.
func (x *watched) match(q indexer.Query, out *indexer.Scores) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.reader != nil {
		x.mu.reader.Match(q, out)
	}
}

// Close implements indexer.Index.
func (x *watched) Close() error {
	x.mu.Lock()
	x.mu.reader.Close()
	x.mu.reader = nil
	x.mu.Unlock()
	return x.Index.Close()
}

// NewWriter implements indexer.Index.
func (x *watched) NewWriter() indexer.Writer { return watchedWriter{x.Index.NewWriter(), x} }

type watchedWriter struct {
	indexer.Writer
	x *watched
}

// Write implements indexer.Writer.
func (w watchedWriter) Write(f indexer.Frame) error {
	w.x.mu.Lock()
	problem := w.x.mu.labels.follow(f)
	w.x.mu.Unlock()
	if problem != "" {
		w.x.wrong(problem)
	}
	return w.Writer.Write(f)
}

// labels are those of the latest frames of copies, by headers without tenure and sequence.
type labels map[indexer.Header]label

type label struct {
	tenure, sequence uint64
	fill             bool // began with a clear: what a dump had may follow in more frames
}

// follow says what is wrong with the next frame of a copy. None comes of a reader whose successor has
// written (rule L3), and until the copy is made anew each batch comes once, in order and in one
// frame (rules L1, T4).
func (l labels) follow(f indexer.Frame) string {
	var first indexer.Op
	if f.Next(0, &first) == 0 {
		return ""
	}
	h := f.Header()
	now := label{h.Tenure, h.Sequence, first.Kind == indexer.OpClear && first.Tier == indexer.AllTiers}
	h.Tenure, h.Sequence = 0, 0
	before, what := l[h], ""
	switch {
	case now.tenure < before.tenure:
		what = "an earlier tenure"
	case now.fill || now.sequence > before.sequence:
		l[h] = now
		return ""
	case now.sequence < before.sequence:
		what = "an earlier batch"
	case before.fill, now.sequence&indexer.MaxSince == indexer.MaxSince: // the count of frames between two batches ends there
		l[h] = label{now.tenure, now.sequence, before.fill}
		return ""
	default:
		what = "the same batch"
	}
	return fmt.Sprintf("slot %d of life %d, partition %d: a frame of %s, %+v behind %+v", h.Slot, h.Life, h.Partition, what, now, before)
}
