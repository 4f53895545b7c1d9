package transporttest

import (
	"fmt"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/kvcluster/kvcluster/transport"
)

// NetworkConfig configures a Network. Zero values select the defaults.
type NetworkConfig struct {
	// Reconnect is the delay before a socket connects after losing its connection, or after its address
	// was bound; 0 = 100 ms, the first back-off step of package zmq.
	Reconnect time.Duration
	// Heartbeat is how long a frozen connection survives; 0 = 15 s. Package zmq takes 15 to 20 s, because
	// its timeout starts at the next heartbeat.
	Heartbeat time.Duration
	// SubscribeDelay is how long after OnConnect a subscription reaches the publisher. The subscriber
	// misses the messages that are published in between. 0 = no delay.
	SubscribeDelay time.Duration
}

func (c NetworkConfig) withDefaults() NetworkConfig {
	if c.Reconnect <= 0 {
		c.Reconnect = 100 * time.Millisecond
	}
	if c.Heartbeat <= 0 {
		c.Heartbeat = 15 * time.Second
	}
	return c
}

// Network implements transport.Network. Safe for concurrent use.
type Network struct {
	cfg    NetworkConfig // immutable
	meshes meshes        // has its own mutex
	hosts  sync.Map      // *Host by name

	// mu guards the fields that it contains, and all addresses, ends, connections and publishers.
	mu struct {
		sync.Mutex
		addresses map[string]*address // by name
		wildcards int                 // number of wildcard addresses assigned
	}
}

var (
	_ transport.Network = (*Network)(nil)
	_ transport.Loop    = (*loop)(nil)
)

// NewNetwork returns an empty network.
func NewNetwork(cfg NetworkConfig) *Network {
	n := &Network{cfg: cfg.withDefaults()}
	n.mu.addresses = map[string]*address{}
	return n
}

// address holds the sockets, connections and faults of one address name. It is created on first use and never
// removed, so faults can be set before anything is bound. Network.mu guards it.
type address struct {
	name    string
	bound   *end    // nil while the address is unbound
	dialers []*end  // connecting ends, oldest first
	conns   []*conn // open connections
	faults  faults
}

func (n *Network) addressLocked(name string) *address {
	a := n.mu.addresses[name]
	if a == nil {
		a = &address{name: name}
		n.mu.addresses[name] = a
	}
	return a
}

// checkName validates an endpoint. Wildcards are allowed only if bind is set.
func checkName(name string, bind bool) error {
	switch {
	case name == "" || strings.HasSuffix(name, "://"):
		return fmt.Errorf("%w %q: empty", transport.ErrEndpoint, name)
	case strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }):
		return fmt.Errorf("%w %q: blank or control character", transport.ErrEndpoint, name)
	case !bind && wildcard(name) != "":
		return fmt.Errorf("%w %q: a wildcard can only be bound", transport.ErrEndpoint, name)
	}
	return nil
}

// wildcard returns the suffix of name that a number replaces on binding, or "".
func wildcard(name string) string {
	if strings.HasSuffix(name, ":0") {
		return "0"
	}
	if strings.HasSuffix(name, "*") {
		return "*"
	}
	return ""
}

// bindLocked binds e to an address and schedules connection attempts for the dialers that wait there.
func (n *Network) bindLocked(name string, e *end) error {
	if w := wildcard(name); w != "" {
		n.mu.wildcards++
		// Stay above real port numbers, to avoid collisions with the fixed addresses of a test.
		name = fmt.Sprintf("%s%d", strings.TrimSuffix(name, w), 100_000+n.mu.wildcards)
	}
	a := n.addressLocked(name)
	if a.bound != nil {
		return fmt.Errorf("bind %s: %w", name, transport.ErrAddressInUse)
	}
	a.bound, e.at = e, a
	for _, d := range a.dialers {
		n.dialLaterLocked(d)
	}
	return nil
}

// connectLocked connects e to an address, immediately or once a peer binds it.
func (n *Network) connectLocked(name string, e *end) {
	a := n.addressLocked(name)
	e.at, e.dialer = a, true
	a.dialers = append(a.dialers, e)
	n.dialLocked(e)
}

// NewLoop implements transport.Network.
func (n *Network) NewLoop(name string) (transport.Loop, error) {
	return newLoop(n, name), nil
}

// LimitReadAhead implements transport.Network. The fake reads nothing ahead; see flowSocket.SetIntake.
func (n *Network) LimitReadAhead(int64) {}

// Now implements transport.MeshNetwork.
func (n *Network) Now() time.Time { return time.Now() }
