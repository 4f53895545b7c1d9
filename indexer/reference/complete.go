package reference

import (
	"context"

	"github.com/kvcluster/kvcluster/indexer"
)

var (
	_ indexer.CompleteIndex  = (*Index)(nil)
	_ indexer.CompleteWriter = (*writer)(nil)
	_ indexer.CompleteReader = (*reader)(nil)
)

// Capture implements indexer.Capturer by dumping the replicas at once.
func (x *Index) Capture(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) (indexer.Captured, error) {
	withoutCapture := struct{ indexer.Index }{x}
	return indexer.Capture(ctx, withoutCapture, g, s, partitions)
}

// Occupied implements indexer.Occupancy.
func (x *Index) Occupied(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) ([]bool, error) {
	occupied := make([]bool, len(partitions))
	for i, p := range partitions {
		err := x.Dump(ctx, g, p, s, func(indexer.Extent) error {
			occupied[i] = true
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return occupied, nil
}

// AppendProgress implements indexer.ProgressReporter. The index has no lanes.
func (x *Index) AppendProgress(dst []indexer.Progress) []indexer.Progress { return dst }

// NextUses implements indexer.UseSampler. The index samples no query.
func (x *Index) NextUses(ctx context.Context) ([]indexer.Use, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Coalesce implements indexer.CompleteWriter. Write applies its frame, so none waits for a flush.
func (w *writer) Coalesce() (flush func()) { return func() {} }

// AppendMark implements indexer.CompleteWriter.
func (w *writer) AppendMark(dst []uint64) []uint64 { return append(dst, w.Written()) }

// Passed implements indexer.CompleteWriter.
func (w *writer) Passed(mark []uint64) bool { return w.Applied() >= mark[0] }

// MatchDetails implements indexer.CompleteReader block by block.
func (r *reader) MatchDetails(q indexer.Query, want indexer.Details, out *indexer.Result) {
	indexer.ExplainDetails(r, q, want, out)
}
