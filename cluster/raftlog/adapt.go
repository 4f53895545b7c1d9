package raftlog

import (
	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/adapt"
)

func adaptStore(s raft.LogStore) completeStore { return adapt.Or[completeStore](s, neverFull{s}) }

type neverFull struct{ raft.LogStore }

func (neverFull) Full() bool { return false }

// newGatedTransport returns a transport that has pre-votes only if t has, because Raft looks for that method.
func newGatedTransport(t raft.Transport, gate *replicationGate, abstains func() bool, a *acks) raft.Transport {
	gated := gatedTransport{
		Transport:       t,
		WithClose:       adapt.Or[raft.WithClose](t, nothingToClose{}),
		replicationGate: gate,
		abstains:        abstains,
		acks:            a,
	}
	if preVote, ok := t.(raft.WithPreVote); ok {
		return gatedPreVoteTransport{gated, preVote}
	}
	return gated
}

type nothingToClose struct{}

func (nothingToClose) Close() error { return nil }
