package gossip

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// HighestProtocol returns the upper end of the node's protocol range.
func (m Meta) HighestProtocol() int { return max(m.Protocol, m.MaxProtocol) }

// sharesProtocol reports whether the protocol ranges of two nodes overlap.
func (m Meta) sharesProtocol(other Meta) bool {
	return m.Protocol <= other.HighestProtocol() && other.Protocol <= m.HighestProtocol()
}

func (m Meta) protocols() string { return FormatProtocols(m.Protocol, m.HighestProtocol()) }

// OldClusterRemedy tells an operator how to upgrade a cluster that runs a version before state.LowestProtocol.
const OldClusterRemedy = "upgrade all nodes to release 1.2 first, without --max-protocol, or stop all nodes and start them with this release"

// protocolRemedy says what to do about a peer that shares no version with this node.
func protocolRemedy(peer Meta) string {
	if peer.HighestProtocol() < state.LowestProtocol {
		return "Upgrade that node; if the cluster still runs its version, " + OldClusterRemedy + "."
	}
	return "Run the same release as the cluster or the next one, and check --max-protocol."
}

// FormatProtocols returns a range of protocol versions as "15" or "15 to 16".
func FormatProtocols(lowest, highest int) string {
	if highest <= lowest {
		return strconv.Itoa(lowest)
	}
	return fmt.Sprintf("%d to %d", lowest, highest)
}

// incompatibility records an outgoing join handshake (greeting) that failed with ErrOtherProtocol or ErrWrongKey.
type incompatibility struct {
	err error
	at  time.Time
}

func (g *Gossip) noteIncompatibility(err error) {
	if errors.Is(err, ErrOtherProtocol) || errors.Is(err, ErrWrongKey) {
		g.incompatible.Store(&incompatibility{err, time.Now()})
	}
}

// Incompatibility returns the ErrOtherProtocol or ErrWrongKey of a recent greeting, or nil.
// Such a peer looks dead, although restarting it would not help.
func (g *Gossip) Incompatibility() error {
	if last := g.incompatible.Load(); last != nil && time.Since(last.at) <= foreignNodeRounds*g.cfg.Rejoin {
		return last.err
	}
	return nil
}
