package node

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// AppendBacklogs implements server.Backlogs.
func (b *backend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	return appendBacklogs(dst, b.node.AppendBacklogs(nil, time.Now()), ownScope)
}

// AppendBacklogs implements server.Backlogs.
func (b *clusterBackend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	return appendBacklogs(dst, b.m.AppendBacklogs(nil), func(x local.Backlog) server.BacklogScope { return memberScope{b.m, x} })
}

func appendBacklogs(dst []server.Backlog, all []local.Backlog, scope func(local.Backlog) server.BacklogScope) []server.Backlog {
	for _, b := range all {
		dst = append(dst, server.Backlog{Group: b.Group, Scope: scope(b), Backlog: api.Backlog{
			Node: b.Node, AgeMs: uint64(max(0, b.Age.Milliseconds())), Replicas: b.Replicas, Streams: b.Streams, Instance: b.Worker,
			Cause: string(b.Cause), Paused: b.Paused,
		}})
	}
	return dst
}

// memberScope is the server.BacklogScope of a member's backlog.
type memberScope struct {
	m       *member.Member
	backlog local.Backlog
}

func (s memberScope) Delays(workers []string) bool { return s.m.Delays(s.backlog, workers) }

// standaloneScope is that of a node that ingests every worker.
type standaloneScope local.Backlog

func ownScope(b local.Backlog) server.BacklogScope { return standaloneScope(b) }

func (s standaloneScope) Delays(workers []string) bool {
	return slices.ContainsFunc(workers, s.Workers.MayHold)
}
