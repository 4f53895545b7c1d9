package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/cluster/node/keyring"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

type serveCmd struct {
	Listen      string `help:"HTTP listen address; port 0 picks a free port. Callers beyond loopback need a token (kvcluster token)." default:"127.0.0.1:8090" group:"http"`
	AddressFile string `help:"Write the HTTP address here once the node serves." type:"path" group:"http"`
	Pprof       string `help:"Loopback address for pprof; empty = none." default:"" group:"http"`
	AccessLog   string `help:"File for the JSON access log, one line per request." type:"path" group:"http"`
	TraceHeader string `help:"Request header that is copied into the access log." name:"trace-id-header" default:"x-trace-id" group:"http"`
	LocalTime   bool   `help:"Local time instead of UTC in the access log." name:"access-log-local-time" group:"http"`
	TestRoutes  bool   `help:"Mount /test/pause_listener and /test/resume_listener." env:"KVCLUSTER_TEST_ROUTES,DYN_KV_INDEXER_TEST_ENDPOINTS" group:"http"`
	MaxQueries  int    `help:"Maximum concurrent queries; 0 = automatic." default:"0" group:"http"`
	StreamStats bool   `help:"Export per-stream metrics. Disable this with many thousands of streams." negatable:"" default:"true" name:"stream-metrics" group:"http"`

	Name         string        `help:"Name of this node, unique in the cluster; empty = the host name." default:"" group:"node"`
	PerSocket    bool          `help:"Let the nodes of one host share their settings. With --numa-node N, the name ends in -N, the data is in DATA/socket-N, and every port is 10 x N higher." group:"node"`
	FixedThreads bool          `help:"Keep all threads (GOMAXPROCS) while they wait for a core. By default, a node uses fewer while it serves queries under a CPU quota or beside busy neighbors." group:"node"`
	Workers      []string      `help:"Workers to register at the start: id[:rank]=address, comma separated. A member unregisters those that have left the list." placeholder:"ID=ADDRESS" group:"node"`
	Replays      []string      `help:"Replay endpoints of --workers: id[:rank]=address, comma separated." name:"replay-endpoints" placeholder:"ID=ADDRESS" group:"node"`
	ModelName    string        `help:"Model of --workers." default:"default" group:"node"`
	RoutingGroup string        `help:"Routing group of --workers." default:"default" group:"node"`
	BlockSize    uint32        `help:"Tokens per block of --workers." group:"node"`
	MinWorkers   int           `help:"Report not ready until this many workers are registered." env:"KVCLUSTER_MIN_WORKERS,DYN_ROUTER_MIN_INITIAL_WORKERS" default:"0" group:"node"`
	Partitions   uint32        `help:"Number of partitions. Fixed at bootstrap." default:"256" group:"node"`
	Peers        []string      `help:"Base URLs of running indexers. The first readable /dump is credited, in responses marked stale, until the streams confirm it or --peer-ttl passes." group:"node"`
	PeerTTL      time.Duration `help:"How long to credit a dump loaded from --peers." name:"peer-ttl" default:"10m" group:"node"`

	Loops         int           `help:"Threads that read engine sockets; 0 = five for every eight CPUs." default:"0" group:"ingest"`
	IOThreads     int           `help:"Ignored: nodes read engine streams without libzmq." name:"io-threads" default:"0" group:"ingest"`
	HighWater     int           `help:"Read-ahead limit of one stream, in batches of 1 KiB. All streams share 256 MiB." name:"rcvhwm" default:"200000" group:"ingest"`
	MaxMessage    int64         `help:"Largest message part, in bytes." default:"67108864" group:"ingest"`
	OnLoss        string        `help:"Action when replay cannot recover lost batches: clear the worker's blocks, or keep them (scores may then be too high or too low)." enum:"clear,keep" default:"clear" group:"ingest"`
	ProbeAfter    time.Duration `help:"Probe an idle stream's replay socket after this delay; negative = never." default:"5s" group:"ingest"`
	ReplayTimeout time.Duration `help:"Abandon a replay attempt after this time without progress." default:"3s" group:"ingest"`
	RestartGap    time.Duration `help:"Initial backoff before reindexing an engine that restarts repeatedly. Doubles up to --restart-gap-max." default:"1s" group:"ingest"`
	RestartGapMax time.Duration `help:"Maximum restart backoff. The backoff resets after this time without a restart." default:"60s" group:"ingest"`
	DeadAfter     time.Duration `help:"Stop crediting a worker that has been disconnected for this long. Its blocks are kept for a reconnection. 0 = never." name:"dead-worker-after" default:"30s" group:"ingest"`
	HashSeed      string        `help:"PYTHONHASHSEED of the vLLM engines, for recomputing missed blocks. vLLM's default seed and small numbers are found without it." name:"engine-hash-seed" default:"0" group:"ingest"`
	SilentAfter   time.Duration `help:"Warn about a worker that sends no events for this long." default:"60s" group:"ingest"`

	Index    string `help:"Index implementation; tree is the only one." enum:"tree" default:"tree" group:"index"`
	Lanes    int    `help:"Index writer threads (lanes); 0 = automatic." default:"0" group:"index"`
	CPUs     string `help:"Pin the lanes to these cores, as in taskset: 2-5,8. auto chooses among the cores that the process may use." name:"cpus" default:"" group:"index"`
	NUMANode int    `help:"Bind the threads, memory and memory budget of the process to this NUMA node (socket), and pin the lanes there; -1 = none. Use only with dedicated cores." name:"numa-node" default:"-1" group:"index"`

	MemoryBudget string `help:"Memory for the whole process (2G). Near it the least recently used blocks are dropped, which lowers scores. Default: the container's limit, or what other processes leave of the machine." default:"" group:"index"`
	MemoryLimit  string `help:"A further limit for the index alone (512M, 1.5G). Default: none." default:"" group:"index"`

	clusterFlags
	accessFlags
	dynamoFlags
}

// Help shows common invocations.
func (serveCmd) Help() string {
	return `Without --data, the node is standalone and persists nothing. With --data, it is a cluster
member; set --host and --key-file so that nodes on other machines can reach it.

In production, give every node the same --seeds. A node with an empty data directory then
joins the existing cluster, or bootstraps one with the other seeds. Without --seeds, an empty
directory always bootstraps a new cluster, even after a disk loss.

Every flag is also an environment variable (KVCLUSTER_LISTEN) and a key in the --config file.

Examples:
  kvcluster serve
  kvcluster serve --listen 0.0.0.0:8090 --data /var/lib/kvcluster --memory-budget 24G
  kvcluster serve --listen 0.0.0.0:8090 --data /var/lib/kvcluster --key-file cluster.key --host 10.0.0.1 --seeds 10.0.0.1,10.0.0.2,10.0.0.3
  kvcluster serve --workers 1=tcp://10.0.0.1:5557,2=tcp://10.0.0.2:5557 --model-name llama-3 --block-size 16`
}

// Run serves until interrupted.
func (c *serveCmd) Run(a *app) error { return c.serve(a, "") }

// serve runs the node. join is the seed of the join command, or "" for serve.
func (c *serveCmd) serve(a *app, join string) error {
	cfg, err := c.securedConfig(a, join, a.secrets)
	if err == nil {
		err = cfg.Place(a.ctx, a.log)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	cfg.Router.OnListen = func(addr net.Addr) {
		a.log.Info("serving", "listen", addr.String(), "node", cfg.Name, "version", version)
		c.writeAddress(addr, a.log)
	}
	defer context.AfterFunc(a.ctx, func() { a.log.Info("stopping; the same signal once more ends the process at once") })()
	if err := node.Run(a.ctx, cfg, a.log); err != nil {
		return err
	}
	a.log.Info("stopped")
	return nil
}

func (c *serveCmd) writeAddress(addr net.Addr, log *slog.Logger) {
	if c.AddressFile == "" {
		return
	}
	if err := writeFileAtomic(c.AddressFile, addr.String(), 0o600); err != nil {
		log.Error("address file not written", "error", err)
	}
}

// securedConfig is config with the tokens, certificate and keys.
func (c *serveCmd) securedConfig(a *app, join string, files *auth.Files) (node.Config, error) {
	cfg, err := c.config(join)
	if err != nil {
		return cfg, err
	}
	access := &cfg.Router.Access
	if *access, err = c.access(files); err != nil {
		return cfg, err
	}
	access.AnonymousAPIs = c.Port != nil
	var keys *keyring.Keyring
	if c.KeyFile != "" {
		keys, access.Derived, err = loadKeys(files, c.KeyFile, a.log)
	}
	if err == nil && cfg.Cluster != nil {
		cfg.Cluster.Keys = keys
		cfg.Cluster.Insecure = c.Insecure
		cfg.Cluster.ScaledAway, err = c.scaledAway(cfg.Name, a.log)
	}
	if err == nil {
		err = cfg.CheckKey(a.ctx)
	}
	// A generated key yields only tokens, because other members on this machine do not have it.
	host, _, _ := net.SplitHostPort(cfg.Router.Address) // config has checked it
	if err == nil && keys == nil && !c.Insecure && node.BeyondLoopback(a.ctx, host) {
		if path := generatedKeyFile(a.log); path != "" {
			_, access.Derived, err = loadKeys(files, path, a.log)
		}
	}
	return cfg, cmp.Or(err, cfg.Router.Validate())
}

func (c *serveCmd) config(join string) (node.Config, error) {
	cfg := node.Defaults()
	cfg.Version, cfg.Partitions, cfg.MinWorkers = version, c.Partitions, c.MinWorkers
	cfg.AdaptThreads = !c.FixedThreads
	if cfg.Name = c.Name; cfg.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return cfg, fmt.Errorf("no --name given and no host name: %w", err)
		}
		cfg.Name = host
	}
	cfg.Router.Address, cfg.Router.DebugAddress = c.Listen, c.Pprof
	cfg.Router.AccessLog, cfg.Router.TraceIDHeader, cfg.Router.AccessLogLocalTime = c.AccessLog, c.TraceHeader, c.LocalTime
	cfg.Router.TestEndpoints, cfg.Router.Peers, cfg.Router.MaxConcurrentQueries = c.TestRoutes, c.Peers, c.MaxQueries
	cfg.Router.PeerHintTTL = c.PeerTTL
	cfg.Router.SilentAfter, cfg.Router.NoStreamMetrics = c.SilentAfter, !c.StreamStats
	cfg.Ingest = stream.Config{
		Loops: c.Loops, HighWater: c.HighWater, MaxMessage: c.MaxMessage, ProbeAfter: c.ProbeAfter,
		ReplayTimeout: c.ReplayTimeout, RestartBackoff: c.RestartGap, RestartBackoffMax: c.RestartGapMax, HashSeed: c.HashSeed,
	}
	if c.DeadAfter < 0 {
		return cfg, fmt.Errorf("invalid --dead-worker-after %v: expected a positive duration, or 0 for never", c.DeadAfter)
	}
	cfg.Ingest.DeadAfter = cmp.Or(c.DeadAfter, -1)
	if c.OnLoss == "keep" {
		cfg.Ingest.OnLoss = stream.KeepOnLoss
	}
	cfg.ZMQ.IOThreads = c.IOThreads
	budget, err := parseSize(c.MemoryBudget)
	if err != nil {
		return cfg, fmt.Errorf("--memory-budget: %w", err)
	}
	cfg.MemoryBudget = budget
	limit, err := parseSize(c.MemoryLimit)
	if err != nil {
		return cfg, fmt.Errorf("--memory-limit: %w", err)
	}
	cfg.Index = node.IndexConfig{Lanes: c.Lanes, CPUs: c.CPUs, NUMANode: c.NUMANode, MemoryLimit: limit}
	for _, w := range c.Workers {
		r, err := c.worker("--workers", w)
		if err != nil {
			return cfg, err
		}
		if r.Worker != "" {
			cfg.Workers = append(cfg.Workers, r)
		}
	}
	if err := c.addReplays(cfg.Workers); err != nil {
		return cfg, err
	}
	if err := c.dynamoFlags.apply(&cfg); err != nil {
		return cfg, err
	}
	if c.Data == "" && join != "" {
		c.Data = filepath.Join("kvcluster-data", cfg.Name)
	}
	if err := c.clusterFlags.apply(&cfg, join); err != nil {
		return cfg, err
	}
	if c.PerSocket {
		if err := cfg.PerSocket(); err != nil {
			return cfg, fmt.Errorf("--per-socket: %w", err)
		}
		c.AddressFile = cfg.SocketName(c.AddressFile)
	}
	return cfg, cfg.Validate()
}

// addReplays sets the replay endpoints of --replay-endpoints.
func (c *serveCmd) addReplays(workers []catalog.Registration) error {
	for _, entry := range c.Replays {
		r, err := c.worker("--replay-endpoints", entry)
		if err != nil {
			return err
		}
		if r.Worker == "" {
			continue
		}
		i := slices.IndexFunc(workers, func(w catalog.Registration) bool { return w.Worker == r.Worker && w.Rank == r.Rank })
		if i < 0 {
			return fmt.Errorf("--replay-endpoints: worker %q rank %d is not in --workers", r.Worker, r.Rank)
		}
		workers[i].ReplayEndpoint = r.Endpoint
	}
	return nil
}

// worker reads id[:rank]=address; blank entries are skipped, as Dynamo's indexer does.
func (c *serveCmd) worker(flag, s string) (catalog.Registration, error) {
	if strings.TrimSpace(s) == "" {
		return catalog.Registration{}, nil
	}
	id, addr, ok := strings.Cut(s, "=")
	if !ok {
		return catalog.Registration{}, fmt.Errorf("%s: %q is not id[:rank]=address", flag, s)
	}
	if c.BlockSize == 0 {
		return catalog.Registration{}, fmt.Errorf("--workers needs --block-size")
	}
	id, rank, ranked := strings.Cut(strings.TrimSpace(id), ":")
	r := catalog.Registration{
		Worker: id, Group: catalog.GroupKey{Model: c.ModelName, RoutingGroup: c.RoutingGroup}, BlockSize: c.BlockSize, Endpoint: engineEndpoint(addr),
	}
	if ranked {
		n, err := strconv.ParseUint(rank, 10, 32)
		if err != nil {
			return r, fmt.Errorf("%s: rank %q of worker %s is not a number", flag, rank, id)
		}
		r.Rank = uint32(n)
	}
	if err := catalog.CheckEndpoint(r.Endpoint); err != nil {
		return r, fmt.Errorf("%s: %w", flag, err)
	}
	if err := checkDialled(r.Endpoint); err != nil {
		return r, fmt.Errorf("%s: %w", flag, err)
	}
	return r, nil
}

// writeFileAtomic makes the whole text appear at once, so that a waiting script never
// reads half of it.
func writeFileAtomic(path, text string, mode os.FileMode) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	_, err = tmp.WriteString(text)
	if err = errors.Join(err, tmp.Chmod(mode), tmp.Close()); err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		os.Remove(tmp.Name())
	}
	return err
}

// dynamoFlags let a command line of Dynamo's indexer start a node.
type dynamoFlags struct {
	// Kubernetes sets KVCLUSTER_PORT to a URL in every pod beside a Service named kvcluster.
	Port     *uint16 `help:"Listen on this port of every interface, and serve the APIs of Dynamo's indexer and Mooncake's conductor without a token. Replaces --listen." env:"KVCLUSTER_ANONYMOUS_PORT" group:"dynamo"`
	Threads  uint16  `help:"Same as --lanes, which takes precedence." group:"dynamo"`
	TenantID string  `help:"Ignored, as in Dynamo; use --routing-group." name:"tenant-id" group:"dynamo"`

	DynamoRecoveryPort uint16 `help:"Port on which the workers of kvcluster dynamo send recovered events; 0 = any free one. It opens with the first such worker." default:"0" group:"ingest"`
}

func (f dynamoFlags) apply(cfg *node.Config) error {
	cfg.Index.Lanes = cmp.Or(cfg.Index.Lanes, int(f.Threads))
	cfg.DynamoRecoveryPort = f.DynamoRecoveryPort
	if f.Port == nil {
		return nil
	}
	if cfg.Router.Address != "127.0.0.1:8090" {
		return fmt.Errorf("--port %d conflicts with --listen %s; give only one", *f.Port, cfg.Router.Address)
	}
	cfg.Router.Address = fmt.Sprintf("0.0.0.0:%d", *f.Port)
	return nil
}
