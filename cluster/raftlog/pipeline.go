package raftlog

import "github.com/hashicorp/raft"

// AppendEntriesPipeline refuses pipelining, so the leader sends one batch of entries at a time.
//
// In raft v1.8.0 a rejected request ends the pipeline's decoding goroutine, and the sender can then block
// forever. That follower gets no more entries from this leader, and Shutdown never returns.
func (gatedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}
