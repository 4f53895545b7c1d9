package sim

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// plane is a set of the protocols between nodes: links, Raft and gossip.
type plane uint8

const (
	planeLinks plane = 1 << iota
	planeRaft
	planeGossip
	allPlanes = planeLinks | planeRaft | planeGossip
)

type pair struct{ from, to string }

// weather is the network quality between all nodes. Raft messages are only delayed.
type weather struct {
	loss, double, reorder float64       // probabilities per link message
	delay                 time.Duration // maximum
}

// calm is the quality of a healthy local network.
var calm = weather{delay: 2 * time.Millisecond}

// network drops, delays and duplicates messages between nodes. Only the cards' locks are taken under its mutex.
type network struct {
	mem    *transporttest.Network
	relays bool // see Config.Relays
	mu     struct {
		sync.Mutex
		rng         *rand.Rand
		dead        map[string]bool      // killed nodes, unreachable until they restart
		cut         map[pair]plane       // the blocked planes of each direction
		opens       map[pair]time.Time   // a link carries nothing before then
		deposed     string               // the node that isolate cut off last
		paused      map[string]time.Time // when each node's pause ends
		weather     weather
		distance    time.Duration      // added to every message
		arrival     map[pair]time.Time // of the last message on a link, to preserve order
		silentSince map[pair]time.Time // since when no link message can get through
		known       map[pair]bool      // pairs that connect has set up
		lost        int                // number of dropped link messages
		passed      int                // number of delivered link messages
	}
}

func newNetwork(seed uint64, relays bool) *network {
	n := &network{relays: relays, mem: transporttest.NewNetwork(transporttest.NetworkConfig{Reconnect: 50 * time.Millisecond, Heartbeat: 2 * time.Second})}
	n.mu.rng = rand.New(rand.NewPCG(seed, 2))
	n.mu.dead, n.mu.cut, n.mu.paused = map[string]bool{}, map[pair]plane{}, map[string]time.Time{}
	n.mu.arrival, n.mu.silentSince, n.mu.known = map[pair]time.Time{}, map[pair]time.Time{}, map[pair]bool{}
	n.mu.opens, n.mu.weather = map[pair]time.Time{}, calm
	return n
}

// connect installs the fault hook on the links between two nodes.
func (n *network) connect(a, b string) {
	for _, p := range []pair{{a, b}, {b, a}} {
		n.mu.Lock()
		known := n.mu.known[p]
		n.mu.known[p] = true
		n.mu.Unlock()
		if !known {
			n.mem.SetMeshFault(p.from, p.to, func(message []byte) []time.Duration {
				if !n.relays && bytes.Contains(message[:min(len(message), 48)], []byte("link.relay")) {
					return nil
				}
				return n.onLink(p)
			})
		}
	}
}

// onLink returns the delay of each delivery of a message. An empty result drops the message.
func (n *network) onLink(p pair) []time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.openLocked(p, planeLinks) || n.mu.rng.Float64() < n.mu.weather.loss {
		n.mu.lost++
		return nil
	}
	n.mu.passed++
	now := time.Now()
	out := []time.Duration{n.delayLocked(p, now)}
	if n.mu.rng.Float64() >= n.mu.weather.reorder {
		out[0] = max(out[0], n.mu.arrival[p].Sub(now))
		n.mu.arrival[p] = now.Add(out[0])
	}
	if n.mu.rng.Float64() < n.mu.weather.double {
		out = append(out, n.delayLocked(p, now))
	}
	if n.mu.paused[p.from].After(now) || n.mu.paused[p.to].After(now) {
		time.AfterFunc(out[0], func() { n.restartSilence(p) })
	}
	return out
}

// restartSilence records the arrival of a message that a pause has held. It arrives although a later pause or cut
// may have begun.
func (n *network) restartSilence(p pair) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, silent := n.mu.silentSince[p]; silent {
		n.mu.silentSince[p] = time.Now()
	}
}

// delayLocked is how long a message takes, pauses included.
func (n *network) delayLocked(p pair, now time.Time) time.Duration {
	d := n.mu.distance + time.Duration(n.mu.rng.Int64N(int64(n.mu.weather.delay)+1))
	for _, name := range []string{p.from, p.to} {
		d = max(d, n.mu.paused[name].Sub(now))
	}
	return d
}

func (n *network) openLocked(p pair, on plane) bool {
	return !n.mu.dead[p.from] && !n.mu.dead[p.to] && n.mu.cut[p]&on == 0 && (on&planeLinks == 0 || !n.mu.opens[p].After(time.Now()))
}

func (n *network) pausedLocked(name string) bool { return n.mu.paused[name].After(time.Now()) }

func (n *network) delayLink(p pair, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.opens[p] = time.Now().Add(d)
}

// impairs reports whether a node is paused, or its messages are lost or late. A cut affects both ends,
// except that a deposed node keeps its links and so harms no other.
func (n *network) impairs(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now()
	for p, planes := range n.mu.cut {
		other := n.mu.deposed != name && (p.from == n.mu.deposed || p.to == n.mu.deposed)
		if (p.from == name || p.to == name) && (planes&planeLinks != 0 || planes != 0 && !other) {
			return true
		}
	}
	for p, at := range n.mu.opens {
		if (p.from == name || p.to == name) && at.After(now) {
			return true
		}
	}
	return n.mu.weather != calm || n.mu.paused[name].After(now)
}

// raftDelay returns the delay of a Raft message, or false if it cannot arrive.
func (n *network) raftDelay(from, to string) (time.Duration, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := pair{from, to}
	// Raft uses TCP, which retransmits, so random loss does not apply.
	if !n.openLocked(p, planeRaft) {
		return 0, false
	}
	return n.delayLocked(p, time.Now()) + n.mem.Host(from).Transmit(n.mem.Host(to), raftMessageBytes), true
}

// open reports whether a plane carries messages in a direction at this moment.
func (n *network) open(from, to string, on plane) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return from == to || n.openLocked(pair{from, to}, on) && !n.pausedLocked(from) && !n.pausedLocked(to)
}

// note records since when links have been unable to carry messages. It must follow every change.
func (n *network) note(names []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now()
	direct := func(a, b string) bool {
		return n.openLocked(pair{a, b}, planeLinks) && !n.pausedLocked(a) && !n.pausedLocked(b)
	}
	for _, a := range names {
		for _, b := range names {
			p := pair{a, b}
			carries := a == b || direct(a, b) || n.relays && slices.ContainsFunc(names, func(c string) bool { return direct(a, c) && direct(c, b) })
			switch _, since := n.mu.silentSince[p]; {
			case carries:
				delete(n.mu.silentSince, p)
			case !since:
				n.mu.silentSince[p] = now
			}
		}
	}
}

// silence returns for how long no link message could get from one node to another.
func (n *network) silence(from, to string) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	since, ok := n.mu.silentSince[pair{from, to}]
	if !ok {
		return 0
	}
	return time.Since(since)
}

func (n *network) setDead(name string, dead bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.dead[name] = dead
}

func (n *network) setCut(from, to string, on plane) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.cut[pair{from, to}] = on
}

// isolate cuts one node off from all others on the given planes, and ends all other cuts on these planes.
func (n *network) isolate(name string, on plane) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.deposed = name
	for p := range n.mu.known {
		if n.mu.cut[p] &^= on; p.from == name || p.to == name {
			n.mu.cut[p] |= on
		}
	}
}

func (n *network) pause(name string, until time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if until.After(n.mu.paused[name]) { // a pause cannot be shortened, because messages are already scheduled for its end
		n.mu.paused[name] = until
	}
}

// pauseLeft returns the rest of a node's pause. A negative value is the time since the pause ended.
func (n *network) pauseLeft(name string) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Until(n.mu.paused[name])
}

func (n *network) setDistance(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.distance = d
}

func (n *network) setWeather(w weather) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.weather = w
}

// heal ends network partitions and restores calm weather. Pauses and late links remain.
func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.cut)
	n.mu.deposed, n.mu.weather = "", calm
}
