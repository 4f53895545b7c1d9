package server

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/auth"
)

// Body limits in bytes, equal to those of Dynamo's indexer. 8 MiB holds a million tokens as JSON text.
const (
	MaxQueryBody = 8 << 20
	MaxBody      = 2 << 20
)

// Config is the configuration of a Router. The zero value of a field means its default.
type Config struct {
	// Address is the listen address. Default 127.0.0.1:8090; 0.0.0.0:8090 serves every client that Access admits.
	Address string
	Access  Access
	// DebugAddress serves pprof and must be a loopback address. "" disables it.
	DebugAddress string
	// Connection timeouts. ReadTimeout covers a whole request, WriteTimeout a response (a dump renews it while
	// the client reads), and IdleTimeout the time between requests. Defaults 5 s, 30 s, 60 s, 120 s.
	ReadHeaderTimeout, ReadTimeout, WriteTimeout, IdleTimeout time.Duration
	// MaxConnections bounds the open connections to Address. At the limit, a new one replaces the one that has been
	// idle longest, or waits. 0 = unlimited.
	MaxConnections int
	// ClusterID is sent in api.ClusterHeader, and requests for another cluster are refused. "" disables both.
	ClusterID string
	// MaxConcurrentQueries bounds the queries that run at the same time. Further ones wait up to QueueTimeout
	// and then get 503, or get it at once if the node cannot serve them in time (docs/design/pressure.md).
	// Up to 512 queries that wait for other nodes do not count. Defaults 4 x the current GOMAXPROCS, 1 s.
	MaxConcurrentQueries int
	QueueTimeout         time.Duration
	// MaxLargeBodies bounds the bodies above 256 KiB that are in memory at the same time. Each takes at most about
	// 12 MiB. Further ones wait up to QueueTimeout, and displace one that arrives at less than 256 KiB per
	// second. Default 64.
	MaxLargeBodies int
	// Memory admits dumps, and the bodies and responses above 32 KiB. A request that gets none within QueueTimeout
	// receives 503. nil = no limit.
	Memory MemoryBudget
	// SilentAfter is how long a registered stream may send nothing before it gets a warning. Default 60 s.
	SilentAfter time.Duration
	// ShutdownTimeout is how long running requests may continue after Run's context ends. Default 5 s.
	ShutdownTimeout time.Duration

	// AccessLog is the path of a JSON access log, "" = none. TraceIDHeader names the
	// request header copied into it, default x-trace-id.
	AccessLog          string
	TraceIDHeader      string
	AccessLogLocalTime bool

	// TestEndpoints mounts the two /test/ routes.
	TestEndpoints bool
	// Peers are base URLs of other indexers. Run and Serve load the first dump that one of them
	// returns, and credit its blocks in stale responses for PeerHintTTL (default 10 min).
	Peers       []string
	PeerHintTTL time.Duration
	// NoStreamMetrics omits the metrics that are labelled by instance and rank. It is meant for fleets with many
	// thousands of streams.
	NoStreamMetrics bool

	// OnPrompt, when set, is called with the prompt of every query by tokens, up to its first
	// multimodal item. It must not block or keep tokens.
	OnPrompt func(group uint32, tokens []uint32, lora, salt string)
	// WantsPrompts reports whether OnPrompt needs a group's prompts now. Otherwise clients may send hashes in their
	// place. nil = it always does. It must not block.
	WantsPrompts func(group uint32) bool
	// OnListen, when set, is called with the real address once the port is open.
	OnListen func(net.Addr)
	// OnHandler, when set, is called with the handler of that port, for clients in the same process. It may be
	// called before the node serves. The handler responds with 503 once the port is closed.
	OnHandler func(http.Handler)
}

func (c *Config) applyDefaults() {
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&c.ReadHeaderTimeout, 5*time.Second)
	def(&c.ReadTimeout, 30*time.Second)
	def(&c.WriteTimeout, 60*time.Second)
	def(&c.IdleTimeout, 120*time.Second)
	def(&c.QueueTimeout, time.Second)
	def(&c.PeerHintTTL, 10*time.Minute)
	def(&c.SilentAfter, time.Minute)
	def(&c.ShutdownTimeout, 5*time.Second)
	if c.Address == "" {
		c.Address = "127.0.0.1:8090"
	}
	if c.TraceIDHeader == "" {
		c.TraceIDHeader = "x-trace-id"
	}
	if c.MaxLargeBodies == 0 {
		c.MaxLargeBodies = 64
	}
}

// Validate reports everything that is wrong with the configuration.
func (c Config) Validate() error {
	c.applyDefaults()
	var errs []error
	if _, port, err := net.SplitHostPort(c.Address); err != nil {
		errs = append(errs, fmt.Errorf("address %q: %w", c.Address, err))
	} else if _, err := net.LookupPort("tcp", port); err != nil {
		errs = append(errs, fmt.Errorf("address %q: %q is no port", c.Address, port))
	}
	if c.DebugAddress != "" {
		host, _, err := net.SplitHostPort(c.DebugAddress)
		if err != nil {
			errs = append(errs, fmt.Errorf("debug address %q: %w", c.DebugAddress, err))
		} else if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
			errs = append(errs, fmt.Errorf("debug address %q: host must be a loopback address", c.DebugAddress))
		}
	}
	for name, d := range map[string]time.Duration{
		"read header timeout": c.ReadHeaderTimeout,
		"read timeout":        c.ReadTimeout,
		"write timeout":       c.WriteTimeout,
		"idle timeout":        c.IdleTimeout,
		"queue timeout":       c.QueueTimeout,
		"silent after":        c.SilentAfter,
		"shutdown timeout":    c.ShutdownTimeout,
		"peer hint TTL":       c.PeerHintTTL,
	} {
		if d < 0 {
			errs = append(errs, fmt.Errorf("%s is negative: %v", name, d))
		}
	}
	if (c.Access.protects(auth.Admin) || c.Access.Derived != nil) && strings.EqualFold(c.TraceIDHeader, "Authorization") {
		errs = append(errs, errors.New("the trace ID header Authorization would copy tokens into the access log; choose another header"))
	}
	if c.MaxConcurrentQueries < 0 || c.MaxLargeBodies < 0 {
		errs = append(errs, fmt.Errorf("concurrent queries %d, large bodies %d: must not be negative", c.MaxConcurrentQueries, c.MaxLargeBodies))
	}
	return errors.Join(errs...)
}
