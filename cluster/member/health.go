package member

import "github.com/kvcluster/kvcluster/cluster/member/internal/health"

// Reasons of Ready, besides those of package search.
const (
	NotReadyDraining    = health.Draining
	NotReadyCatchingUp  = health.CatchingUp
	NotReadyStalled     = health.Stalled
	NotReadyDiskFull    = health.DiskFull
	NotReadyDiskStalled = health.DiskStalled
	NotReadyQuarantined = health.Quarantined
)

// Ready reports whether clients should send queries to this node. It is false during a drain or
// leave, and after the start until responses are complete.
func (m *Member) Ready() (ok bool, reason, detail string) { return m.health.Ready() }

// Stalled names the lane or event loop that makes no progress, or returns "".
func (m *Member) Stalled() string { return m.watchdog.Stalled() }

// DiskFull reports whether this node cannot append to the Raft log for lack of disk space.
func (m *Member) DiskFull() bool { return m.raft.Full() }

// DiskStalled reports whether a write of the Raft log makes no progress.
func (m *Member) DiskStalled() bool { return m.raft.DiskStalled() }

// Reasons of Isolation.
const (
	// Isolated means that this node is impaired while other nodes are known to be healthy.
	Isolated = health.Isolated
	// NoQuorum means that this node is impaired and knows of no healthy node. It cannot tell
	// whether the others have failed or are only unreachable.
	NoQuorum = health.NoQuorum
)

// Isolation returns Isolated, NoQuorum or "", and the cause as a sentence. Only an impaired
// node makes RPCs for it.
func (m *Member) Isolation() (reason, detail string) { return m.health.Isolation() }

// CutLink is a broken link: member From cannot reach the live member To directly.
type CutLink struct {
	From, To string
	Via      string // the relay; empty if there is none
}

// CutLinks returns the broken links that this member and the members it reaches report, sorted.
func (m *Member) CutLinks() (links []CutLink) {
	for _, broken := range m.health.BrokenLinks() {
		links = append(links, CutLink(broken))
	}
	return links
}
