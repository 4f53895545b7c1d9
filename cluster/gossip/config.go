package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// Config configures a Gossip. A zero field selects the default.
type Config struct {
	// Meta is the metadata that this node advertises. Name, ServerID and Boot are required.
	Meta Meta
	// Bind is the host:port to listen on, with TCP and UDP. The host must be or resolve to a local address.
	// Port 0 picks a free port. Default "0.0.0.0:7946".
	Bind string
	// Advertise is the host:port (or host) at which other nodes reach this one. The default is the bound
	// address, or a private address of this machine if that is 0.0.0.0.
	Advertise string
	// Label separates clusters on one network: nodes with another label are ignored. It is sent unencrypted
	// and is at most 64 bytes. Default "kvcluster".
	Label string
	// Key encrypts and authenticates gossip with AES-GCM. It has 16, 24 or 32 bytes and is the same on all
	// nodes. An empty key disables encryption. Gossip.SetKeys rotates it.
	Key []byte
	// Seeds are addresses (host:port) that Run keeps trying to join while no live peer has them. A host name
	// may resolve to several addresses.
	Seeds []string
	// Rejoin is the interval at which Run retries seeds and dead nodes. memberlist forgets dead nodes, so
	// without the retries a long network partition would never heal. Default 5 s.
	Rejoin time.Duration
	// Probe is the failure detector's probe interval. It determines how soon a death is detected: see
	// Detection. Default 400 ms.
	Probe time.Duration
	// ProbeTimeout is how long a direct probe waits for a response before other nodes are asked to probe
	// indirectly. Default two fifths of Probe.
	ProbeTimeout time.Duration
	// Coalesce is how long changes are batched before Changed is signaled. Default 50 ms.
	Coalesce time.Duration
	// MaxSkew is the largest clock difference between two nodes that Join accepts. Default 10 s.
	MaxSkew time.Duration
	// DialTimeout bounds one attempt to reach a node. Default 2 s.
	DialTimeout time.Duration
	Logger      *slog.Logger

	// Transport replaces the sockets, for tests and simulations. Nothing listens on Bind then.
	Transport memberlist.NodeAwareTransport
	// CheckPeer, if set, refuses a node by its gossip address. It stands in for a key, so Join returns ErrWrongKey.
	CheckPeer func(netip.AddrPort) error
	// Resolve replaces the system resolver.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)
	// Clock replaces the wall clock.
	Clock func() time.Time
}

// DefaultPort is used for addresses without a port.
const DefaultPort = 7946

// defaultProbe is the probe interval for a LAN. A death is detected in two to three seconds, and a node that
// pauses for one second is not declared dead.
const defaultProbe = 400 * time.Millisecond

// suspicionMult is the number of probe intervals between a failed probe and declaring the node dead. During that
// time, a node that is only slow, or whose response was lost, can refute the suspicion. Two is the largest value
// for which memberlist needs no confirmation from a second node. With three, a two-node cluster waits twice as
// long for a confirmation that cannot come, because recently dead processes count as nodes (measured: 2.7 s
// instead of 1.5 s).
const suspicionMult = 2

// retransmitMult, times the number of decimal digits of the cluster size, is how often each node retransmits an
// update. With memberlist's default of 4, about one update in 200 misses a node of a five-node cluster until the
// next full state exchange.
const retransmitMult = 8

// deadRetentionIntervals is the number of probe intervals for which memberlist keeps gossiping to a dead node,
// so that it can refute its death. After that, only Run's retries contact it.
const deadRetentionIntervals = 25

func (c *Config) applyDefaults() {
	setDefault(&c.Bind, fmt.Sprintf("0.0.0.0:%d", DefaultPort))
	setDefault(&c.Label, "kvcluster")
	setDefault(&c.Rejoin, 5*time.Second)
	setDefault(&c.Probe, defaultProbe)
	setDefault(&c.ProbeTimeout, c.Probe*2/5)
	setDefault(&c.Coalesce, 50*time.Millisecond)
	setDefault(&c.MaxSkew, 10*time.Second)
	setDefault(&c.DialTimeout, 2*time.Second)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Resolve == nil {
		c.Resolve = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
	if c.Meta.Started == 0 {
		c.Meta.Started = c.Clock().UnixMilli()
	}
}

func setDefault[T comparable](v *T, def T) {
	var zero T
	if *v == zero {
		*v = def
	}
}

// Validate reports all invalid settings. Zero values of optional fields are valid.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("gossip: "+format, args...)) }
	if c.Meta.Name == "" || c.Meta.ServerID == "" || c.Meta.Boot == 0 {
		bad("name, server id and boot must be set: %q, %q, %d", c.Meta.Name, c.Meta.ServerID, c.Meta.Boot)
	}
	if c.Meta.Protocol < 0 || c.Meta.Weight < 0 || math.IsNaN(c.Meta.Weight) || math.IsInf(c.Meta.Weight, 0) {
		bad("protocol %d, weight %v", c.Meta.Protocol, c.Meta.Weight)
	}
	if _, err := c.Meta.Pack(); err != nil {
		errs = append(errs, err)
	}
	switch len(c.Key) {
	case 0, 16, 24, 32:
	default:
		bad("the key has %d bytes; it must have 16, 24 or 32", len(c.Key))
	}
	if len(c.Label) > maxLabel {
		bad("the label has %d bytes; at most %d", len(c.Label), maxLabel)
	}
	for name, d := range map[string]time.Duration{"rejoin": c.Rejoin, "probe": c.Probe, "probe timeout": c.ProbeTimeout,
		"coalesce": c.Coalesce, "max skew": c.MaxSkew, "dial timeout": c.DialTimeout} {
		if d < 0 {
			bad("%s is negative: %v", name, d)
		}
	}
	if c.Probe > 0 && c.ProbeTimeout >= c.Probe {
		bad("the probe timeout %v must be shorter than the probe interval %v", c.ProbeTimeout, c.Probe)
	}
	return errors.Join(errs...)
}

// Detection returns how long all nodes take to declare an unresponsive node dead, for a cluster size and a probe
// interval (0 = the default): the typical time and the 99th percentile. It assumes that the other nodes are
// healthy; each point of Health lengthens a node's probes by one interval. A process exit on a running machine
// is detected much sooner (lifeline.go).
//
//	first failing probe starts   after (n-1)/n intervals on average, because each node probes one peer per
//	                             interval, round robin in its own order; rarely after more than 4, and each
//	                             further interval is a third as likely
//	probe times out              1 interval
//	suspicion period             2 intervals x max(1, log10 n)
//	death is disseminated        1/3 interval; almost always within 1
//
// That is 1.7 s and 3.2 s for five nodes at the default interval. Nodes that died within the last
// deadRetentionIntervals count toward n.
func Detection(nodes int, interval time.Duration) (usual, p99 time.Duration) {
	setDefault(&interval, defaultProbe)
	n := max(2, float64(nodes))
	suspicion := suspicionMult * max(1, math.Log10(n))
	intervals := func(b float64) time.Duration { return time.Duration(b * float64(interval)) }
	return intervals((n-1)/n + 1 + suspicion + 1./3), intervals(min(4, 2*n-3) + 1 + suspicion + 1)
}

// BeatFor returns the probe interval at which a cluster of five to ten nodes typically detects a death after d.
// It returns 0 for 0.
func BeatFor(d time.Duration) time.Duration {
	usual, _ := Detection(5, defaultProbe)
	return time.Duration(float64(d) * float64(defaultProbe) / float64(usual)).Round(time.Millisecond)
}

// memberlist returns the memberlist configuration. Intervals that Config does not set scale with Probe.
func (c Config) memberlist() *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Label = c.Label
	m.ProbeInterval, m.ProbeTimeout = c.Probe, c.ProbeTimeout
	m.SuspicionMult, m.SuspicionMaxTimeoutMult = suspicionMult, 1
	m.RetransmitMult = retransmitMult
	m.GossipInterval = c.Probe / 3
	m.GossipToTheDeadTime = deadRetentionIntervals * c.Probe
	m.PushPullInterval = 25 * c.Probe
	// Messages are small, and each compressor takes more memory than a thousand of them.
	m.EnableCompression = false
	m.TCPTimeout = c.DialTimeout
	// Names include the boot ID, so a restarted node never needs to reclaim a name at a new address.
	m.DeadNodeReclaimTime = 0
	return m
}
