package node

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// AppendBacklogs implements router.Backlogs.
func (b *backend) AppendBacklogs(dst []router.Backlog) []router.Backlog {
	return appendBacklogs(dst, b.node.AppendBacklogs(nil, time.Now()), ownScope)
}

// AppendBacklogs implements router.Backlogs.
func (b *clusterBackend) AppendBacklogs(dst []router.Backlog) []router.Backlog {
	return appendBacklogs(dst, b.m.AppendBacklogs(nil), func(x cluster.Backlog) router.BacklogScope { return memberScope{b.m, x} })
}

func appendBacklogs(dst []router.Backlog, all []cluster.Backlog, scope func(cluster.Backlog) router.BacklogScope) []router.Backlog {
	for _, b := range all {
		dst = append(dst, router.Backlog{Group: b.Group, Scope: scope(b), Backlog: api.Backlog{
			Node: b.Node, AgeMs: uint64(max(0, b.Age.Milliseconds())), Replicas: b.Replicas, Streams: b.Streams, Instance: b.Instance,
			Cause: string(b.Cause), Paused: b.Paused,
		}})
	}
	return dst
}

// memberScope is the router.BacklogScope of a member's backlog.
type memberScope struct {
	m       *member.Member
	backlog cluster.Backlog
}

func (s memberScope) Delays(instances []string) bool { return s.m.Delays(s.backlog, instances) }

// standaloneScope is that of a node that ingests every worker.
type standaloneScope cluster.Backlog

func ownScope(b cluster.Backlog) router.BacklogScope { return standaloneScope(b) }

func (s standaloneScope) Delays(instances []string) bool {
	return slices.ContainsFunc(instances, s.Workers.MayHold)
}
