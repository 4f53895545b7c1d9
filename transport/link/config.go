package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Errors of a Hub. They are returned wrapped with the operation and the peer.
var (
	// ErrDown means that the session has ended or, for an RPC, that the request could not be sent.
	ErrDown = errors.New("link is down")
	// ErrFull means that the unacknowledged frames would exceed Config.Retention. It ends the session.
	ErrFull = errors.New("link retains too much")
	// ErrPeer means that the node is not among the peers given to SetPeers.
	ErrPeer = errors.New("unknown peer")
	// ErrTooLarge means that a payload exceeds Config.MaxPayload.
	ErrTooLarge = errors.New("payload too large")
	// ErrClosed means that the hub has stopped, or that Run was called twice.
	ErrClosed = errors.New("link hub is closed")
	// ErrRefused means that the peer belongs to another cluster or uses another protocol version.
	ErrRefused = errors.New("refused by peer")
	// ErrBusy means that the peer is already serving Config.CallsPerPeer RPCs from this node.
	ErrBusy = errors.New("too many calls")
	// ErrLost means that the peer is not serving an RPC whose response has not arrived. Its handler may have run.
	ErrLost = errors.New("request or response was lost")
	// ErrMethod means that the peer has no handler for the method.
	ErrMethod = errors.New("unknown method")
	// ErrConfig means that the Config is invalid.
	ErrConfig = errors.New("invalid link configuration")
)

// Config configures a Hub. Name, Cluster, Boot and Bind are required. For the other fields, the zero value
// selects the default. Heartbeat and Timeout must be the same on all nodes of a cluster.
type Config struct {
	Name    string // this node's name
	Cluster string // the cluster's name; nodes of other clusters are refused
	Boot    uint64 // boot ID: nonzero, and different for every process of this node
	Bind    string // endpoint to listen on

	// Window limits the payload bytes that a sender may have in flight without an acknowledgement. A single
	// larger frame is allowed. 0 = 8 MiB, which sustains 10 Gb/s with acknowledgements 6 ms apart.
	Window int64
	// Retention limits the bytes kept for a peer until it acknowledges them; 0 = 64 MiB. For scale: at 10
	// million blocks per second on eight nodes, each survivor retains about 14 MB until a node's death is
	// detected. RetentionAge limits the age of the oldest retained frame; 0 = 30 s. Exceeding either limit
	// ends the session.
	Retention    int64
	RetentionAge time.Duration
	// Heartbeat is the interval of heartbeats while frames are unacknowledged, and the initial interval between
	// attempts to open a session; 0 = 200 ms.
	Heartbeat time.Duration
	// Idle is the interval at which both sides of an idle session send a message. A stamp and its echo take up
	// to two intervals, so Timeout should be several times as long. 0 = the longer of Heartbeat and a sixth of
	// Timeout, which is 500 ms by default.
	Idle time.Duration
	// Timeout is how long an incoming session stays current after the newest stamp that the sender echoed;
	// 0 = 3 s.
	Timeout time.Duration
	// Margin is what the sender adds to Timeout before a session lapses, to allow for clocks that run at
	// different rates; 0 = a tenth of Timeout.
	Margin time.Duration
	// AckDelay is how long an acknowledgement waits for a data message to piggyback on; 0 = 25 ms. It does not
	// wait once an eighth of Window has been delivered since the last acknowledgement.
	AckDelay time.Duration
	// FlushDelay is the minimum interval between the hub's previous transmission and one that Send triggers.
	// Frames sent within it are batched. 0 = 5 ms.
	FlushDelay time.Duration
	// CoalesceDelay is the longest interval at which a busy hub transmits the frames of Queue. All hubs transmit
	// at the same wall-clock times, so a receiver wakes once for all peers. 0 = the longer of 20 ms and
	// FlushDelay.
	CoalesceDelay time.Duration
	// MaxPayload limits the size of a frame, request or response, in bytes; 0 = 16 MiB.
	MaxPayload int
	// CallsPerPeer limits the RPCs of one peer that are served concurrently; 0 = 256.
	CallsPerPeer int
	// Congested reports whether the path to a peer is known to be full; nil = never. Such a path is bypassed
	// only after Timeout, because a relay would add load. It must not call the Hub.
	Congested func(peer string) bool
	// Errors maps wire codes to the sentinel errors that RPC handlers may wrap. It must be the same on all nodes.
	Errors map[string]error
	// Logger receives the hub's log; nil = slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	set := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	if c.Window == 0 {
		c.Window = 8 << 20
	}
	if c.Retention == 0 {
		c.Retention = 64 << 20
	}
	set(&c.RetentionAge, 30*time.Second)
	set(&c.Heartbeat, 200*time.Millisecond)
	set(&c.Timeout, 3*time.Second)
	set(&c.Margin, c.Timeout/10)
	set(&c.Idle, max(c.Heartbeat, c.Timeout/6))
	set(&c.AckDelay, 25*time.Millisecond)
	set(&c.FlushDelay, 5*time.Millisecond)
	set(&c.CoalesceDelay, max(transport.LongestPeriod, c.FlushDelay))
	if c.MaxPayload == 0 {
		c.MaxPayload = 16 << 20
	}
	if c.CallsPerPeer == 0 {
		c.CallsPerPeer = 256
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

// Validate returns an error that lists every invalid field, or nil.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: %s", ErrConfig, fmt.Sprintf(format, args...)))
	}
	if err := transport.CheckNodeName(c.Name); err != nil {
		errs = append(errs, err)
	}
	if c.Cluster == "" || len(c.Cluster) > 255 {
		bad("Cluster has %d bytes, want 1 to 255", len(c.Cluster))
	}
	if c.Boot == 0 {
		bad("Boot is 0")
	}
	if c.Window < 0 || c.Retention < 0 || c.RetentionAge < 0 || c.Heartbeat < 0 || c.Timeout < 0 || c.Margin < 0 || c.Idle < 0 || c.AckDelay < 0 || c.FlushDelay < 0 || c.CoalesceDelay < 0 || c.CallsPerPeer < 0 {
		bad("negative limit or time")
	}
	if c.MaxPayload < 0 || c.MaxPayload > math.MaxInt32 {
		bad("MaxPayload %d", c.MaxPayload)
	}
	d := c.withDefaults()
	if d.Timeout < 2*d.Heartbeat {
		bad("Timeout %v must be at least two heartbeats of %v", d.Timeout, d.Heartbeat)
	}
	if d.Timeout < 2*d.Idle {
		bad("Timeout %v must be at least twice Idle, which is %v", d.Timeout, d.Idle)
	}
	if d.CoalesceDelay < d.FlushDelay {
		bad("CoalesceDelay %v is less than FlushDelay %v", d.CoalesceDelay, d.FlushDelay)
	}
	if int64(d.MaxPayload)+retainedOverhead > d.Retention {
		bad("MaxPayload %d does not fit into Retention %d", d.MaxPayload, d.Retention)
	}
	for code, err := range c.Errors {
		if code == "" || len(code) > 255 || err == nil || builtinCodes[code] != nil {
			bad("error code %q for %v", code, err)
		}
	}
	return errors.Join(errs...)
}

// builtinCodes are the RPC error codes that every hub knows.
var builtinCodes = map[string]error{
	"deadline": context.DeadlineExceeded,
	"canceled": context.Canceled,
	"method":   ErrMethod,
	"busy":     ErrBusy,
	"large":    ErrTooLarge,
	"closed":   ErrClosed,
}
