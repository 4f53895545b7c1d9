package node

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// AppendBacklogs implements server.Cluster.
func (b *backend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	for _, x := range b.node.AppendBacklogs(nil, time.Now()) {
		dst = append(dst, describeBacklog(x, func(workers []string) bool { return slices.ContainsFunc(workers, x.Workers.MayHold) }))
	}
	return dst
}

// AppendBacklogs implements server.Cluster.
func (b *clusterBackend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	for _, x := range b.m.AppendBacklogs(nil) {
		dst = append(dst, describeBacklog(x, func(workers []string) bool { return b.m.Delays(x, workers) }))
	}
	return dst
}

func describeBacklog(b local.Backlog, delays func(workers []string) bool) server.Backlog {
	return server.Backlog{
		Backlog: api.Backlog{
			Node:     b.Node,
			AgeMs:    uint64(max(0, b.Age.Milliseconds())),
			Replicas: b.Replicas,
			Streams:  b.Streams,
			Instance: b.Worker,
			Cause:    string(b.Cause),
			Paused:   b.Paused,
		},
		Group:  b.Group,
		Delays: delays,
	}
}
