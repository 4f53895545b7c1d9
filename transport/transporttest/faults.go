package transporttest

import (
	"slices"
	"time"
)

// Direction is the direction of a message between an engine and the indexer.
type Direction uint8

// The directions: batches and replies go to the indexer, requests to the engine.
const (
	ToIndexer Direction = iota
	ToEngine
	numDirections = iota
)

// faults holds the injected faults of one address. They outlive connections and sockets. Network.mu guards
// the fields.
type faults struct {
	drop   [numDirections]func([][]byte) bool // see SetDrop
	delay  [numDirections]time.Duration       // see SetDelay
	cut    bool                               // see Cut
	frozen bool                               // see Freeze
	replay ReplayFault                        // see SetReplayFault
}

// ReplayFault describes the faults of the replay server at an address. The zero value is a healthy server.
type ReplayFault struct {
	Hang       bool   // accepts requests and never replies
	StopAfter  int    // sends at most this many batches and never an end marker; 0 = no limit
	StartAt    uint64 // has no batch before this sequence
	OtherShape bool   // replies with four frames instead of three, or three instead of four
	NoEnd      bool   // sends no end marker
	// HighWater drops replies, including the end marker, while this many are in flight or not yet handled
	// by the requester. libzmq's ROUTER does that at 1,000. 0 = no limit.
	HighWater int
	// Skip omits the batches for which it returns true; may be nil. It must not call the network.
	Skip func(seq uint64) bool
}

// faultsOf calls fn with the named address, under Network.mu.
func (n *Network) faultsOf(name string, fn func(*address)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fn(n.addressLocked(name))
}

// SetDrop installs a filter for one direction of an address; nil removes it. A message for which drop returns
// true is lost silently. drop gets the frames as they would be on the wire, one message at a time and in
// order. It must not call the network.
func (n *Network) SetDrop(name string, d Direction, drop func(frames [][]byte) bool) {
	n.faultsOf(name, func(a *address) { a.faults.drop[d] = drop })
}

// SetDelay sets the transit time of messages that are sent after the call. Each direction keeps its order.
func (n *Network) SetDelay(name string, d Direction, delay time.Duration) {
	n.faultsOf(name, func(a *address) { a.faults.delay[d] = max(delay, 0) })
}

// SetReplayFault sets the faults of the replay server at an address, for requests that arrive after the call.
func (n *Network) SetReplayFault(name string, f ReplayFault) {
	n.faultsOf(name, func(a *address) { a.faults.replay = f })
}

// Disconnect breaks all connections of an address. They reconnect automatically.
func (n *Network) Disconnect(name string) {
	n.faultsOf(name, func(a *address) { a.dropAllLocked() })
}

// Cut breaks all connections of an address and prevents new ones until Heal.
func (n *Network) Cut(name string) {
	n.faultsOf(name, func(a *address) {
		a.faults.cut = true
		a.dropAllLocked()
	})
}

// Freeze stops all traffic of an address without breaking its connections, as an unplugged cable does.
// Messages wait. The connections are dropped after Config.Heartbeat, and no new one is made until Heal.
func (n *Network) Freeze(name string) {
	n.faultsOf(name, func(a *address) {
		if a.faults.frozen {
			return
		}
		a.faults.frozen = true
		for _, c := range a.conns {
			c.expiry = time.AfterFunc(n.cfg.Heartbeat, func() {
				n.mu.Lock()
				defer n.mu.Unlock()
				if c.at.faults.frozen {
					c.dropLocked()
				}
			})
		}
	})
}

// Heal ends Cut and Freeze. Frozen connections that have not timed out deliver their waiting messages.
func (n *Network) Heal(name string) {
	n.faultsOf(name, func(a *address) {
		a.faults.cut, a.faults.frozen = false, false
		for _, c := range slices.Clone(a.conns) {
			if c.expiry != nil {
				c.expiry.Stop()
				c.expiry = nil
			}
			c.toIndexer.pumpLocked()
			c.toEngine.pumpLocked()
		}
		for _, d := range a.dialers {
			if len(d.conns) == 0 {
				n.dialLaterLocked(d)
			}
		}
	})
}

// Connections returns the number of open connections of an address.
func (n *Network) Connections(name string) int {
	var c int
	n.faultsOf(name, func(a *address) { c = len(a.conns) })
	return c
}

func (a *address) dropAllLocked() {
	for _, c := range slices.Clone(a.conns) {
		c.dropLocked()
	}
}
