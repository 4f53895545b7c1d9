package tree

import "github.com/kvcluster/kvcluster/indexer"

// MatchDeviceOnly implements indexer.DeviceMatcher.
func (r *Reader) MatchDeviceOnly(q indexer.Query, out *indexer.Scores) bool {
	r.sawLower = false
	r.Match(q, out)
	return !r.sawLower
}
