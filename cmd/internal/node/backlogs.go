package node

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/router/api"
)

// AppendBacklogs implements router.Backlogs.
func (b *backend) AppendBacklogs(dst []router.Backlog) []router.Backlog {
	return appendBacklogs(dst, b.node.AppendBacklogs(nil, time.Now()))
}

// AppendBacklogs implements router.Backlogs.
func (b *clusterBackend) AppendBacklogs(dst []router.Backlog) []router.Backlog {
	return appendBacklogs(dst, b.m.AppendBacklogs(nil))
}

func appendBacklogs(dst []router.Backlog, all []cluster.Backlog) []router.Backlog {
	for _, b := range all {
		dst = append(dst, router.Backlog{Group: b.Group, Backlog: api.Backlog{
			Node: b.Node, AgeMs: uint64(max(0, b.Age.Milliseconds())), Replicas: b.Replicas, Streams: b.Streams, Instance: b.Instance,
			Cause: string(b.Cause), Paused: b.Paused,
		}})
	}
	return dst
}
