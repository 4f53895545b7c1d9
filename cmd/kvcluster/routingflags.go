package main

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/coreos/go-systemd/v22/activation"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
)

// engineKeyFlag is shared by the commands that call an engine's HTTP API.
type engineKeyFlag struct {
	EngineKeyFile string `help:"File with the engines' API key, used to read their model lists and settings." type:"existingfile" placeholder:"FILE"`
}

// engineKey returns nil without the flag.
func (f engineKeyFlag) engineKey(files *auth.Files) (func() string, error) {
	key, err := files.EngineKey(f.EngineKeyFile)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUsage, err)
	}
	return key, nil
}

// spreadFlag is shared by the commands that query the index for their clients.
type spreadFlag struct {
	NoSpread bool   `help:"Send queries only to one address of --server, or to the node in this process. Default: spread them over the near ready nodes."`
	Zone     string `help:"Zone of this router. Queries prefer the nodes with the same --zone, unless those are busy or fail."`
}

// routingFlags are shared by the proxy and the endpoint picker.
type routingFlags struct {
	Server          string         `help:"Comma-separated addresses of index nodes. If it is set, engine URLs are registered there and no node is started." default:"http://127.0.0.1:8090" short:"s"`
	AddressFile     string         `help:"Write the address of --listen here once the port is open." type:"path"`
	MetricsListen   string         `help:"Serve /metrics, /health, /ready and /load (for --load-peers) at this HTTP address. The proxy's --listen then has no /metrics." placeholder:"ADDRESS"`
	LoadPeers       string         `help:"Comma-separated --metrics-listen addresses of the proxies or pickers, which then count each other's load. A DNS name may stand for several, and for this one." placeholder:"HOST:PORT"`
	Group           string         `help:"Routing group whose workers receive requests." default:"default" short:"g"`
	RouterName      string         `help:"Name of this router in status and the dashboard. Default: the host name and the port of --listen." placeholder:"NAME"`
	TokenizerURL    []string       `help:"Server that tokenizes in place of the engines while it works, such as 'vllm launch render'. Repeatable." name:"tokenizer-url" placeholder:"URL"`
	SessionHeader   string         `help:"Request header that names a conversation, so that it stays with its engine. Without it, the messages identify a conversation. Default: X-Session-Id." default:"X-Session-Id" placeholder:"NAME"`
	IndexTimeout    time.Duration  `help:"Query the next node after this time. After twice this time, route without scores." default:"250ms"`
	TokenizeTimeout time.Duration  `help:"Route without scores if tokenization takes longer." default:"2s"`
	Refresh         time.Duration  `help:"Interval between reads of the worker list." default:"2s"`
	ProbeInterval   time.Duration  `help:"Interval between health probes of a silent engine with requests in flight. Idle engines get fewer." default:"2s"`
	ProbeTimeout    time.Duration  `help:"Take an engine out of service if a probe takes longer." default:"2s"`
	BodyMemory      string         `help:"Memory for request bodies. A request that gets none within 10 s receives 503." default:"96M"`
	Drain           *time.Duration `help:"Time for requests in flight to finish at shutdown. Default: as long as their engines work on them, up to 30m." placeholder:"DURATION"`

	ConversationMemory string `help:"Memory for the block hashes of conversations, whose later turns then wait for no tokenizer. As much again, and at least 16M, remembers their ranks. 0 = tokenize every request." default:"32M"`

	TenantsFile string `help:"YAML file with the names, API keys, weights and priorities of tenants. Default: each API key is a tenant with an equal share." type:"existingfile" placeholder:"FILE"`

	AccessLog   string `help:"File for the JSON access log, one line per request." type:"path"`
	TraceHeader string `help:"Request header that is copied into the access log." name:"trace-id-header" default:"x-trace-id"`
	LocalTime   bool   `help:"Local time instead of UTC in the access log." name:"access-log-local-time"`

	AllowSidecarHeaders bool `help:"Forward the headers and fields that name a prefill engine or another peer to an engine or its sidecar, and serve SGLang's decode engines. Only for trusted clients."`
	PublicRouting       bool `help:"Show all clients the predicted tokens and the engines' addresses in response headers. They can then test what other clients have sent."`
	spreadFlag
	engineKeyFlag
	credentialFlags
	httpsFlags
}

var headerName = regexp.MustCompile(`^[\w.-]*$`)

// routingConfig is for a router that registers engines of its own, or none.
func (f *routingFlags) routingConfig(engines []string) (routing.Config, error) {
	if len(engines) > 0 {
		f.role = auth.Route
	}
	cfg := routing.Config{
		Index: f.Server, Group: f.Group, SessionHeader: f.SessionHeader, IndexTimeout: f.IndexTimeout, TokenizeTimeout: f.TokenizeTimeout,
		Refresh: f.Refresh, ProbeInterval: f.ProbeInterval, ProbeTimeout: f.ProbeTimeout, AllowSidecarHeaders: f.AllowSidecarHeaders,
		PublicRouting: f.PublicRouting,
	}
	if min(f.IndexTimeout, f.TokenizeTimeout, f.Refresh, f.ProbeInterval, f.ProbeTimeout) <= 0 || f.Drain != nil && *f.Drain <= 0 {
		return cfg, fmt.Errorf("%w: --index-timeout, --tokenize-timeout, --refresh, --probe-interval, --probe-timeout and --drain must be above 0", errUsage)
	}
	if len(f.RouterName) > api.MaxReportText {
		return cfg, fmt.Errorf("%w: --router-name has %d bytes; the limit is %d", errUsage, len(f.RouterName), api.MaxReportText)
	}
	cfg.Name, cfg.Version = f.RouterName, version
	cfg.NoSpread = f.NoSpread
	cfg.Zone = f.Zone
	cfg.Secrets = f.files
	if !headerName.MatchString(f.SessionHeader) {
		return cfg, fmt.Errorf("%w: invalid --session-header %q: expected a header name such as X-Session-Id, or nothing", errUsage, f.SessionHeader)
	}
	memory, err := parseSize(f.BodyMemory)
	if err != nil || memory < routing.MinBodyMemory {
		return cfg, fmt.Errorf("%w: invalid --body-memory %q: expected a size of at least %dM", errUsage, f.BodyMemory, routing.MinBodyMemory>>20)
	}
	cfg.BodyMemory = int(min(memory, math.MaxInt/2))
	cfg.OnLongQueue = paceCollector
	memory, err = parseSize(f.ConversationMemory)
	if err != nil {
		return cfg, fmt.Errorf("%w: invalid --conversation-memory %q: expected a size such as 32M, or 0", errUsage, f.ConversationMemory)
	}
	cfg.ConversationMemory = int(min(memory, math.MaxInt/2))
	if cfg.Peers, err = peers.ParseAddresses(f.LoadPeers); err != nil {
		return cfg, fmt.Errorf("%w: --load-peers: %w", errUsage, err)
	}
	if cfg.Peers != nil && f.MetricsListen == "" {
		return cfg, fmt.Errorf("%w: --load-peers needs --metrics-listen, where the other replicas read this one's load", errUsage)
	}
	for _, text := range f.TokenizerURL {
		u, err := api.ParseServingURL(text)
		if err != nil {
			return cfg, fmt.Errorf("%w: --tokenizer-url: %w", errUsage, err)
		}
		cfg.Tokenizers = append(cfg.Tokenizers, u)
	}
	if cfg.EngineKey, err = f.engineKey(f.files); err != nil {
		return cfg, err
	}
	if cfg.Tenants, err = auth.Follow(f.files, "--tenants-file", f.TenantsFile, tenancy.ParseFile); err != nil {
		return cfg, fmt.Errorf("%w: %w", errUsage, err)
	}
	index, err := f.clientOptions(0)
	cfg.IndexRole = index.Role
	cfg.IndexToken, cfg.IndexTLS, cfg.IndexRoots = index.Token, index.TLS, index.RootCAs
	return cfg, err
}

// openAccessLog sets the log of --access-log, if there is one. Call stop when serving has ended.
func (f *routingFlags) openAccessLog(cfg *routing.Config) (stop func(), err error) {
	if f.AccessLog == "" {
		return func() {}, nil
	}
	cfg.AccessLog, err = routing.OpenAccessLog(f.AccessLog, f.TraceHeader, f.LocalTime)
	if err != nil {
		return nil, fmt.Errorf("%w: --access-log: %w", errUsage, err)
	}
	return cfg.AccessLog.Close, nil
}

// drainLimit returns --drain, or 0 without it.
func (f *routingFlags) drainLimit() time.Duration {
	if f.Drain == nil {
		return 0
	}
	return *f.Drain
}

// ballastBytes are allocated and never touched. They count as live, so a router with a small heap
// does not collect garbage after every few long prompts.
const ballastBytes = 16 << 20

// paceCollector sets a router's GC percentage, unless GOGC does. Request bodies are on the heap, so the
// node's setting would hold five times their size. A long queue of uploads adds half of --body-memory,
// and less garbage makes up for that. Bodies have no pointers, so the further collections are cheap.
func paceCollector(longQueue bool) {
	switch {
	case os.Getenv("GOGC") != "":
	case longQueue:
		debug.SetGCPercent(25)
	default:
		debug.SetGCPercent(100)
	}
}

func (f *routingFlags) metricsPort() succession.Port {
	return succession.Port{Flag: "--metrics-listen", Address: f.MetricsListen}
}

// start serves --metrics-listen and writes --address-file. Call stop when serving has ended.
func (f *routingFlags) start(process *routerProcess, l net.Listener, monitoring http.Handler) (stop func(), err error) {
	paceCollector(false)
	server := &http.Server{Handler: monitoring, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
	if metrics := process.Listener("--metrics-listen"); metrics != nil {
		go func() {
			_ = server.Serve(metrics)          // returns when the port is closed
			server.SetKeepAlivesEnabled(false) // or scrapers and peers would not reach the next process
		}()
	}
	if f.AddressFile != "" {
		if err := writeFileAtomic(f.AddressFile, l.Addr().String(), 0o600); err != nil {
			return nil, errors.Join(fmt.Errorf("write --address-file: %w", err), server.Close())
		}
	}
	ballast := make([]byte, ballastBytes)
	return func() { _ = server.Close(); runtime.KeepAlive(ballast) }, nil
}

func listenTCP(flag, address string) (net.Listener, error) {
	if _, _, err := net.SplitHostPort(address); err != nil {
		return nil, fmt.Errorf("%w: invalid %s %q: expected host:port", errUsage, flag, address)
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%w; choose another address with %s", err, flag)
	}
	return l, nil
}

// inheritedListener returns the socket that systemd has passed to this process, or nil. systemd keeps it open during a
// restart, so connections wait instead of being refused.
func inheritedListener() (net.Listener, error) {
	succession.AdoptSockets()
	listeners, err := activation.Listeners()
	if err != nil || len(listeners) == 0 {
		return nil, err
	}
	if _, isTCP := listeners[0].(*net.TCPListener); !isTCP || len(listeners) > 1 {
		return nil, fmt.Errorf("%w: cannot serve the sockets that systemd passed; give the socket unit one ListenStream with a TCP port", errUsage)
	}
	return listeners[0], nil
}

func isLoopback(l net.Listener) bool { return l.Addr().(*net.TCPAddr).IP.IsLoopback() }
