package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/alecthomas/kong"
	"k8s.io/client-go/rest"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/server"
)

type dynamoCmd struct {
	Server           string        `help:"Comma-separated addresses of index nodes. Default: run a node in this process." short:"s" placeholder:"ADDRESS"`
	Shadow           bool          `help:"Load and follow the workers' caches, but get no query unless the last kvcluster switch chose kvcluster."`
	IndexTimeout     time.Duration `help:"Query the next node after this time. After twice this time, respond without scores." default:"250ms"`
	Drain            time.Duration `help:"Time to keep serving at shutdown, once frontends are directed elsewhere." default:"3s"`
	HandOverTimeout  time.Duration `help:"Time to keep serving at shutdown while discovery cannot be changed. After it, the exit code is 1." default:"20s"`
	RPCPort          *uint16       `help:"Port for the queries of Dynamo's frontends; 0 = any free one. Default: DYN_TCP_RPC_PORT, or 0." name:"rpc-port" placeholder:"PORT"`
	MetricsListen    string        `help:"Serve /metrics, /health and /ready at this HTTP address. Default: DYN_SYSTEM_PORT, if set." placeholder:"ADDRESS"`
	AllowFrontends   []string      `help:"The only networks and IP addresses that get responses and test queries: Dynamo's frontends and the other indexers. Default: the caller's address, and those in discovery." placeholder:"CIDR"`
	NoRouterKVEvents bool          `name:"no-router-kv-events" hidden:""`
	responsePortFlag
	spreadFlag
	credentialFlags
	ownNodeFlags
}

type responsePortFlag struct {
	ResponsePort uint16 `help:"Port on which this process receives the responses to its test queries; 0 = any free one." default:"0"`
}

// checkResponsePort fails early, because the port opens only with the first test query.
func (f responsePortFlag) checkResponsePort(host string) error {
	if f.ResponsePort == 0 {
		return nil
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, fmt.Sprint(f.ResponsePort)))
	if err != nil {
		return fmt.Errorf("cannot open --response-port: %w; give each query server and switch on a host its own", err)
	}
	return l.Close()
}

// Help lists the variables.
func (dynamoCmd) Help() string {
	return `Replaces python -m dynamo.router --serve-indexer for frontends with --use-remote-indexer. It finds
the workers in Dynamo's discovery and registers them with the nodes, which read their events. Run
two or more with --server, so that requests do not depend on one process.

Use --shadow beside a live deployment. Without it, the query server takes a share of the queries as
soon as the caches are loaded.

It reads Dynamo's variables: DYN_DISCOVERY_BACKEND (etcd, kubernetes or file), ETCD_ENDPOINTS,
ETCD_AUTH_*, DYN_FILE_KV, POD_NAME, POD_NAMESPACE, POD_UID, DYN_NAMESPACE, DYN_NAMESPACE_PREFIX,
DYN_TCP_RPC_HOST and DYN_TCP_RPC_PORT.

Examples:
  kvcluster dynamo --shadow
  ETCD_ENDPOINTS=http://10.0.0.9:2379 kvcluster dynamo --server 10.0.0.1,10.0.0.2,10.0.0.3 --token-file register.token`
}

// Run serves until interrupted.
func (c *dynamoCmd) Run(a *app, line *kong.Context) (err error) {
	env := dynamo.Environment(os.Getenv)
	cfg, err := c.config(env, line)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	options, err := c.clientOptions(0)
	if err != nil {
		return err
	}
	backend, where, err := env.Backend(func() (*rest.Config, string, error) { return loadKubeconfig("") })
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	defer backend.Close()
	if c.RPCPort != nil {
		env = env.With("DYN_TCP_RPC_PORT", fmt.Sprint(*c.RPCPort))
	}
	turn, err := succession.Begin(a.ctx, succession.Config{Name: c.fixedPorts(env, line), Log: a.log})
	if err != nil {
		return err
	}
	defer turn.Release()
	<-turn.Previous() // which needs its ports and its node until it has directed the frontends elsewhere
	l, address, err := env.Listen()
	if c.Shadow && c.RPCPort == nil && errors.Is(err, syscall.EADDRINUSE) {
		a.log.Warn("DYN_TCP_RPC_PORT is in use, so a free port is taken; Dynamo's frontends must reach it after a switch")
		l, address, err = env.With("DYN_TCP_RPC_PORT", "0").Listen()
	}
	if err != nil {
		return err
	}
	defer l.Close()
	if err := c.checkResponsePort(address.Addr().String()); err != nil {
		return err
	}
	cfg.ResponsePort = c.ResponsePort
	cfg.Secrets = a.secrets
	host, _ := os.Hostname() // without one, the port still tells query servers apart
	cfg.Address, cfg.Name = address, net.JoinHostPort(host, strconv.Itoa(int(address.Port())))

	ctx, index := a.ctx, routing.Config{Index: c.Server}
	var local node.Local
	if runsOwnNode(line) {
		var stopNode func() error
		ctx, stopNode, err = c.startNode(a, line, &index, local.Attach)
		if c.Shadow && errors.Is(err, server.ErrAddressInUse) && c.nodeHasDefaultAddress(line) {
			c.NodeFlag = append(c.NodeFlag, "listen=127.0.0.1:0")
			ctx, stopNode, err = c.startNode(a, line, &index, local.Attach)
		}
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, stopNode()) }()
		options.Token, options.TLS, options.RootCAs = index.IndexToken, index.IndexTLS, nil
	}
	options.Timeout = registerTimeout
	if cfg.Control, err = client.NewWithOptions(index.Index, options); err != nil {
		return fmt.Errorf("%w: --server: %w", errUsage, err)
	}
	options.Timeout = c.IndexTimeout
	options.Spread = !c.NoSpread
	options.Zone = c.Zone
	options.MemberToken = index.MemberToken
	options.Logger = a.log
	if runsOwnNode(line) {
		options.Handler = &local
	}
	cfg.Queries, _ = client.NewWithOptions(index.Index, options) // the same addresses
	defer cfg.Queries.Close()
	defer cfg.Control.Close()

	if _, err := env.LeaseTTL(); err != nil {
		a.log.Warn(err.Error())
	}
	f := dynamo.New(cfg, backend, a.log)
	if at := c.metricsAddress(env); at != "" {
		metrics, err := c.listenForMetrics(a, at)
		if err != nil {
			return err
		}
		server := &http.Server{Handler: f.Monitoring(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
		defer server.Close()
		go func() { _ = server.Serve(metrics) }() // returns when closed
	}
	started := "serving Dynamo's frontends"
	if c.Shadow {
		started = "following Dynamo's workers; kvcluster switch decides which indexer is queried"
	}
	a.log.Info(started, "listen", address.String(), "discovery", where, "index", index.Index, "version", version)
	if err := f.Run(ctx, l); err != nil {
		return err
	}
	a.log.Info("stopped", "cause", context.Cause(ctx))
	return nil
}

func (c *dynamoCmd) config(env dynamo.Environment, line *kong.Context) (dynamo.Config, error) {
	cfg := dynamo.Config{Version: version, Serves: env.Serves, QueryTimeout: c.IndexTimeout, Drain: c.Drain, HandOverTimeout: c.HandOverTimeout, Shadow: c.Shadow}
	switch {
	case c.NoRouterKVEvents:
		return cfg, errors.New(dynamo.NoEventsRemedy)
	case c.IndexTimeout <= 0 || c.HandOverTimeout <= 0 || c.Drain < 0:
		return cfg, errors.New("--index-timeout and --hand-over-timeout must be above 0, and --drain must not be negative")
	}
	for _, p := range line.Path {
		if p.Flag != nil && !p.Resolved && p.Flag.Tag.Group == ownNodeGroup && !runsOwnNode(line) {
			return cfg, fmt.Errorf("--%s configures the node in this process, which runs only without --server or KVCLUSTER_SERVER", p.Flag.Name)
		}
	}
	for _, entry := range c.AllowFrontends {
		_, notNetwork := netip.ParsePrefix(entry)
		if _, notIP := netip.ParseAddr(entry); notNetwork != nil && notIP != nil {
			return cfg, fmt.Errorf("invalid --allow-frontends %q: expected a CIDR network or an IP address", entry)
		}
	}
	allowed, err := server.ParseAllowList(c.AllowFrontends)
	if len(c.AllowFrontends) > 0 {
		cfg.MayRespond = func(ip netip.Addr) error {
			if !allowed.AllowsIP(ip) {
				return fmt.Errorf("the response address %s is not allowed; add it to --allow-frontends", ip)
			}
			return nil
		}
	}
	return cfg, cmp.Or(err, env.Check())
}

// fixedPorts names the ports that only one process at a time can have, or returns "" if there are none.
func (c *dynamoCmd) fixedPorts(env dynamo.Environment, line *kong.Context) string {
	addresses := []string{":" + env.Value("DYN_TCP_RPC_PORT"), fmt.Sprint(":", c.ResponsePort), c.metricsAddress(env)}
	if runsOwnNode(line) && !c.Shadow {
		addresses = append(addresses, c.NodeListen)
	}
	return strings.Join(slices.DeleteFunc(addresses, func(address string) bool {
		_, port, _ := net.SplitHostPort(address) // a later step reports an invalid one
		return port == "" || port == "0"
	}), " ")
}

func (c *dynamoCmd) nodeHasDefaultAddress(line *kong.Context) bool {
	setsAddress := func(setting string) bool {
		name, _, _ := strings.Cut(strings.TrimPrefix(setting, "--"), "=")
		return name == "listen" || name == "port"
	}
	return !isGiven(line, flagNamed(line, "node-listen")) && !slices.ContainsFunc(c.NodeFlag, setsAddress)
}

// listenForMetrics lets a shadow share its host and environment with Dynamo's indexer.
func (c *dynamoCmd) listenForMetrics(a *app, address string) (net.Listener, error) {
	l, err := listenTCP("--metrics-listen", address)
	if !c.Shadow || c.MetricsListen != "" || !errors.Is(err, syscall.EADDRINUSE) {
		return l, err
	}
	host, _, _ := net.SplitHostPort(address) // listenTCP has checked it
	l, err = listenTCP("--metrics-listen", net.JoinHostPort(host, "0"))
	if err == nil {
		a.log.Warn("DYN_SYSTEM_PORT is in use, so /metrics and /ready are on a free port; choose one with --metrics-listen", "metrics", l.Addr().String())
	}
	return l, err
}

// metricsAddress returns "" for none. Dynamo turns its system port off with a negative number.
func (c *dynamoCmd) metricsAddress(env dynamo.Environment) string {
	port := env.Value("DYN_SYSTEM_PORT")
	if _, err := strconv.ParseUint(port, 10, 16); c.MetricsListen != "" || err != nil {
		return c.MetricsListen
	}
	return net.JoinHostPort(env.Value("DYN_SYSTEM_HOST"), port)
}

type switchCmd struct {
	To     string        `help:"The indexer that should receive all queries: kvcluster or dynamo. A dry run assumes kvcluster." placeholder:"INDEXER"`
	DryRun bool          `help:"Check and compare, but switch nothing."`
	Force  bool          `help:"Switch even if that indexer is still loading, has lower scores, or cannot be compared."`
	Wait   time.Duration `help:"Time for that indexer to start and load the workers' caches." default:"2m"`
	Drain  time.Duration `help:"Time for Dynamo's frontends to see the change, before this command returns." default:"3s"`

	ConfirmTimeout time.Duration `help:"Further time for each query server to serve a frontend. After it, a deployment with traffic returns to Dynamo's indexer; 0 = never return." default:"5s"`
	responsePortFlag
}

// Help shows both directions.
func (switchCmd) Help() string {
	return `Checks that the chosen indexer serves every model, compares both indexers' scores on prompts from the
workers' caches, and then changes Dynamo's discovery. Afterwards the other indexer can be stopped.
The choice holds until the next switch, also for query servers that start with --shadow.
If the frontends' queries do not reach kvcluster, the switch is undone and the exit code is 1.

Run it with the environment of kvcluster dynamo, on a host that workers and indexers can connect to.
DYN_NAMESPACE limits it to one deployment.

Examples:
  kvcluster switch --dry-run
  kvcluster switch --to kvcluster
  kvcluster switch --to dynamo`
}

// Run returns once the traffic has moved.
func (c *switchCmd) Run(a *app) error {
	if c.To == "" && !c.DryRun {
		return fmt.Errorf("%w: give --to kvcluster, --to dynamo or --dry-run", errUsage)
	}
	if c.To != "" && c.To != "kvcluster" && c.To != "dynamo" {
		return fmt.Errorf("%w: invalid --to %q: expected kvcluster or dynamo", errUsage, c.To)
	}
	if c.Wait < 0 || c.Drain < 0 || c.ConfirmTimeout < 0 {
		return fmt.Errorf("%w: --confirm-timeout, --wait and --drain must not be negative", errUsage)
	}
	env := dynamo.Environment(os.Getenv)
	if err := env.Check(); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if err := c.checkResponsePort(""); err != nil {
		return err
	}
	backend, where, err := env.Backend(func() (*rest.Config, string, error) { return loadKubeconfig("") })
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	defer backend.Close()
	fmt.Fprintln(a.stdout, "Discovery:", where)
	return dynamo.Switch{
		Back:           c.To == "dynamo",
		DryRun:         c.DryRun,
		Force:          c.Force,
		Wait:           c.Wait,
		Drain:          c.Drain,
		ConfirmTimeout: c.ConfirmTimeout,
		ResponsePort:   c.ResponsePort,
		Serves:         env.Serves,
		Out:            a.stdout,
	}.Run(a.ctx, backend)
}
