package raftlog

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (l *Log) CollectMetrics(out metric.Sink) {
	out.Gauge("kvcluster_raft_term", "Current Raft term; it rises with every election.", float64(l.raft.CurrentTerm()))
	out.Gauge("kvcluster_raft_commit_index", "Latest Raft log index known to be committed.", float64(l.CommitIndex()))
	out.Gauge("kvcluster_raft_applied_index", "Latest Raft log index applied on this node.", float64(l.AppliedIndex()))
}
