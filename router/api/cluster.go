package api

import (
	"fmt"
	"slices"
)

// Stripes is the number of stripes of every partition.
const Stripes = 64

// Member is one element of the response of GET /members.
type Member struct {
	Name       string  `json:"name"`
	Address    string  `json:"address"`
	HTTP       string  `json:"http"`
	Role       string  `json:"role"`   // leader, voter, follower (a non-voter) or unknown
	Phase      string  `json:"phase"`  // active, leaving, joining, refused, stuck, quarantined or returning
	Reason     string  `json:"reason"` // explains the last four phases
	Alive      bool    `json:"alive"`
	Since      uint64  `json:"since_seconds"` // since Alive last changed; 0 if unknown
	Boot       string  `json:"boot"`          // hexadecimal, because JSON numbers lose bits
	Zone       string  `json:"zone"`
	Weight     float64 `json:"weight"`
	Version    string  `json:"version"`
	Partitions int     `json:"partitions"`
	Ready      int     `json:"ready_partitions"`
	Sources    int     `json:"sources"`               // streams that it ingests
	Blocks     uint64  `json:"held_blocks,omitempty"` // absent if none, or if the node did not report

	Machine string `json:"machine,omitempty"` // its --machine, or the detected ID; absent if unknown

	MaxProtocol int `json:"max_protocol,omitempty"` // highest supported version; absent if unknown
	MaxRanks    int `json:"max_ranks,omitempty"`    // for which it has memory; absent if unknown

	Load *NodeLoad `json:"load,omitempty"` // nil if the node did not report

	Quarantine Quarantine `json:"quarantine,omitzero"`
	BelowShare BelowShare `json:"below_share,omitzero"`
}

// Shards is the response of GET /shards.
type Shards struct {
	Partitions []Partition `json:"partitions"`
	Changes    []Change    `json:"changes"`
}

// Partition lists the replicas of one partition.
type Partition struct {
	Partition int      `json:"partition"`
	Owners    []Owner  `json:"owners"`
	Blocks    uint64   `json:"blocks"`    // held, counted at one replica of each stripe
	Receivers []string `json:"receivers"` // nodes that are resyncing it
}

// Striped reports whether the stripes of the partition have different owners.
func (p Partition) Striped() bool {
	return slices.ContainsFunc(p.Owners, func(o Owner) bool { return len(o.Stripes) > 0 })
}

// Replicas returns the lowest number of owners that accept approves, over the stripes.
func (p Partition) Replicas(accept func(Owner) bool) int {
	whole := 0
	byStripe := make([]int, Stripes)
	for _, o := range p.Owners {
		if !accept(o) {
			continue
		}
		if len(o.Stripes) == 0 {
			whole++
		}
		for _, s := range o.Stripes {
			if s >= 0 && s < Stripes {
				byStripe[s]++
			}
		}
	}
	return whole + slices.Min(byStripe)
}

// Owner is a node that holds a replica of a partition.
type Owner struct {
	Name    string  `json:"name"`
	Alive   bool    `json:"alive"`
	Ready   bool    `json:"ready"`
	Blocks  *uint64 `json:"blocks,omitempty"`  // nil if the node did not report
	Stripes []int   `json:"stripes,omitempty"` // that it owns; absent if it owns the whole partition
}

// Change is a shard map change in progress. Its progress counts only the streams that the
// responding node ingests.
type Change struct {
	ID      uint64   `json:"id"`
	Moves   []Move   `json:"moves"`
	Waiting []string `json:"waiting_for"`
	Done    int      `json:"copies_done"`
	Total   int      `json:"copies"`
	Bytes   uint64   `json:"bytes"`
	Rate    uint64   `json:"bytes_per_second"`
}

// Move adds a replica, drops one, or both.
type Move struct {
	Partition uint32 `json:"partition"`
	To        string `json:"to,omitempty"`
	Drop      string `json:"drop,omitempty"`
	Stripes   []int  `json:"stripes,omitempty"` // absent if the whole partition moves
}

// Snapshot is the response of POST /snapshot.
type Snapshot struct {
	Path    string  `json:"path"`
	Bytes   int64   `json:"bytes"`
	Slots   int     `json:"slots"`
	Copies  int     `json:"copies"` // replicas, one per slot and partition
	Blocks  uint64  `json:"held_blocks"`
	Seconds float64 `json:"seconds"`
}

// Replicas is the response of /replicas.
type Replicas struct {
	Replicas int `json:"replicas"` // as configured; a cluster with fewer nodes keeps one per node
}

// BelowShare explains why a member has less than its share of the work. It is zero if the member has its share, or
// if the leader did not respond.
type BelowShare struct {
	Cause   string `json:"cause"`   // a code, such as engines_unreachable; docs/design/holds.md lists them
	Reason  string `json:"reason"`  // a clause in which "it" is the member
	Streams int    `json:"streams"` // its full share, in streams of average load
	Passing bool   `json:"passing"` // the cause is a normal step of rebalancing, and needs no action
}

// Quarantine describes a member from which the leader has taken work because it was slow.
type Quarantine struct {
	Cause string  `json:"cause"` // cpu, network or disk
	Share float64 `json:"share"` // the part of its share of the streams that it may have
}

// Describe returns Member.Phase and Member.Reason. isolated is set until the member's return begins.
func (q Quarantine) Describe(isolated bool) (phase, reason string) {
	part := q.Cause
	if part == "cpu" {
		part = "CPU"
	}
	if isolated {
		return "quarantined", fmt.Sprintf("its %s could not keep up, so the other nodes have its work; check that machine", part)
	}
	return "returning", fmt.Sprintf("its %s could not keep up; it now gets %.0f %% of its share of the streams", part, 100*q.Share)
}

// moreNodesHelp reports whether the load of a member that is behind or nearly full has nowhere else to go. The leader
// moves it if most members have headroom.
func moreNodesHelp(members []Member, full func(Member) bool) bool {
	live := 0
	busy := 0
	for _, m := range members {
		if m.Alive && m.Phase == "active" {
			live++
			if full(m) {
				busy++
			}
		}
	}
	return 2*busy >= live
}
