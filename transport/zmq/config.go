package zmq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Fixed socket options. The first five match Dynamo's listener (reference: ai-dynamo/dynamo lib/llm, 2026).
const (
	reconnectMin      = 100 * time.Millisecond
	reconnectMax      = 5 * time.Second
	heartbeatInterval = 5 * time.Second
	heartbeatTimeout  = 15 * time.Second
	heartbeatTTL      = 15 * time.Second

	// pingTTL is how long an engine keeps our connection without receiving anything on it. It is long so
	// that a stalled node keeps its streams; libzmq overflows above 65 s.
	pingTTL = 60 * time.Second

	// unreachableAfter is how long a host may acknowledge nothing while the network is not congested.
	unreachableAfter = 4 * time.Second
	// nominalMessage converts a subscription's HighWater to bytes.
	nominalMessage          = 1 << 10
	defaultReceiveHighWater = 200_000
	defaultReceiveBytes     = 256 << 20
	defaultMaxMessage       = 64 << 20
	// These two are vLLM's defaults.
	defaultSendHighWater = 100_000
	defaultReplayBuffer  = 10_000

	// publisherLinger is how long a closed publisher keeps sending its queued messages.
	publisherLinger = time.Second
)

// maxSockets is libzmq's socket limit, which comes from its 16-bit socket numbers.
const maxSockets = 65_535

// Config configures a Network. The zero value is usable.
type Config struct {
	// IOThreads is the number of libzmq's I/O threads, which serve publishers only.
	// 0 = a quarter of GOMAXPROCS, at least 1 and at most 8.
	IOThreads int
	// MaxSockets bounds the sockets of the network; 0 = 65,535, which is also the
	// largest value.
	MaxSockets int
	// ReplaySockets is the part of MaxSockets that subscriptions and their accepted connections leave to replays.
	ReplaySockets int
	// ReceiveBytes bounds the memory for input that loops have read but not yet handled. Streams
	// and replays each get this much; 0 = 256 MiB.
	ReceiveBytes int64
	// PublisherLoops is the number of loops that serve all publishers; 0 = 1.
	PublisherLoops int
	// Resolve returns the addresses of a host; nil = Go's DNS resolver. Each call runs on its own
	// goroutine and must return when ctx is done.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)
	// ProcessCPU lets paced loops read less often while the whole process is busy; nil = only their own work counts.
	ProcessCPU transport.CPUMeter
	// Logger receives the network's log; nil = slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	if c.IOThreads == 0 {
		c.IOThreads = min(max(runtime.GOMAXPROCS(0)/4, 1), 8)
	}
	if c.MaxSockets == 0 {
		c.MaxSockets = maxSockets
	}
	if c.ReceiveBytes == 0 {
		c.ReceiveBytes = defaultReceiveBytes
	}
	if c.PublisherLoops == 0 {
		c.PublisherLoops = 1
	}
	if c.Resolve == nil {
		// Use Go's resolver: a libc lookup cannot be interrupted, so it could outlive its loop.
		resolver := &net.Resolver{PreferGo: true}
		c.Resolve = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return resolver.LookupNetIP(ctx, "ip", host)
		}
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

// Validate reports every invalid field.
func (c Config) Validate() error {
	var errs []error
	check := func(name string, v, low, high int) {
		if v != 0 && (v < low || v > high) {
			errs = append(errs, fmt.Errorf("zmq config: %s is %d, must be between %d and %d", name, v, low, high))
		}
	}
	check("IOThreads", c.IOThreads, 1, 128)
	check("MaxSockets", c.MaxSockets, 16, maxSockets)
	check("ReplaySockets", c.ReplaySockets, 1, c.withDefaults().MaxSockets-1)
	check("PublisherLoops", c.PublisherLoops, 1, 128)
	if c.ReceiveBytes < 0 {
		errs = append(errs, fmt.Errorf("zmq config: ReceiveBytes is %d, must not be negative", c.ReceiveBytes))
	}
	return errors.Join(errs...)
}
