package tree

import "github.com/kvcluster/kvcluster/indexer"

// AppendProgress implements indexer.Index.
func (x *Index) AppendProgress(dst []indexer.Progress) []indexer.Progress {
	for _, t := range x.threads {
		p := indexer.Progress{Steps: t.steps.Load(), Idle: t.parked.Load() && !t.hasRequests.Load()}
		for _, r := range *t.rings.Load() {
			p.Idle = p.Idle && r.empty()
		}
		dst = append(dst, p)
	}
	return dst
}
