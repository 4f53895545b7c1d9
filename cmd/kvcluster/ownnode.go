package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ownNodeGroup is the group of ownNodeFlags.
const ownNodeGroup = "own node"

// memberStartWait is how long a router waits for its member to serve. A member can wait for a quorum
// indefinitely, and the engines are served without scores meanwhile.
const memberStartWait = 5 * time.Second

// restartWait replaces memberStartWait at a restart, when clients are already waiting.
const restartWait = 200 * time.Millisecond

// ownNodeFlags configure the node inside a router. All others are short forms of NodeFlag.
type ownNodeFlags struct {
	NodeListen        string   `help:"Address of the node's HTTP API and dashboard. Callers beyond loopback need a token." default:"127.0.0.1:8090" group:"own node"`
	NodeName          string   `help:"Name of the node, unique in its cluster. Default: the host name." placeholder:"NAME" group:"own node"`
	MemoryBudget      string   `help:"Memory for the whole process (2G). Default: the container's limit, or what other processes leave of the machine." placeholder:"SIZE" group:"own node"`
	MemoryLimit       string   `help:"A further limit for the index alone (512M, 1.5G). Default: none." placeholder:"SIZE" group:"own node"`
	Data              string   `help:"Data directory. It makes the node a cluster member that others can join. Default: standalone, and nothing is stored." type:"path" placeholder:"DIR" group:"own node"`
	Host              string   `help:"Address to listen on for other nodes. Default: loopback, or the address on the route to --seeds." placeholder:"ADDRESS" group:"own node"`
	Seeds             []string `help:"Gossip addresses of the initial nodes, as for serve. Without them, an empty --data bootstraps a new cluster." placeholder:"ADDRESS" group:"own node"`
	Gossip            string   `help:"Gossip address. Default: --host with port 7946." placeholder:"HOST:PORT" group:"own node"`
	Raft              string   `help:"Raft address. Default: --host with port 7947." placeholder:"HOST:PORT" group:"own node"`
	Link              string   `help:"Address for replication and queries between nodes. Default: --host with port 7948." placeholder:"HOST:PORT" group:"own node"`
	Insecure          bool     `help:"Admit every caller to the node, and run it beyond loopback without --key-file." group:"own node"`
	NodeTLSCertFile   string   `help:"PEM certificate chain. With its key, --node-listen serves only HTTPS." name:"node-tls-cert-file" type:"existingfile" placeholder:"FILE" group:"own node"`
	NodeTLSKeyFile    string   `help:"PEM private key of --node-tls-cert-file." name:"node-tls-key-file" type:"existingfile" placeholder:"FILE" group:"own node"`
	QueryTokenFile    string   `help:"Further bearer tokens for the node's queries, status and metrics. They do not protect --listen." type:"existingfile" placeholder:"FILE" group:"own node"`
	RegisterTokenFile string   `help:"Further tokens that may also register sources of events." type:"existingfile" placeholder:"FILE" group:"own node"`
	AdminTokenFile    string   `help:"Further tokens that may use every route of the node." type:"existingfile" placeholder:"FILE" group:"own node"`
	AllowEngines      []string `help:"Addresses that registrations may name, as for serve. Default: all." placeholder:"ADDRESS" group:"own node"`
	NodeFlag          []string `help:"Any flag of serve for the node, such as zone=a. Repeatable. The node reads no environment variables." placeholder:"NAME=VALUE" sep:"none" group:"own node"`

	member string // the node's name, once it has started as a cluster member
	// previous is closed once the node of the router's previous process has stopped; nil = there is none.
	previous <-chan struct{}
}

// runsOwnNode reports whether the command is dynamo or a router with engine URLs, and has no --server.
func runsOwnNode(line *kong.Context) bool {
	return flagNamed(line, "node-flag") != nil && !isGiven(line, flagNamed(line, "server")) && mayRunNode(line)
}

func mayRunNode(line *kong.Context) bool {
	return line.Command() == "dynamo" || slices.ContainsFunc(line.Path, func(p *kong.Path) bool { return p.Positional != nil })
}

// isShortForm reports whether a router's flag stands for one of serve.
func isShortForm(flag *kong.Flag) bool {
	return flag.Tag.Group == ownNodeGroup && flag.Name != "node-flag" || flag.Name == "key-file"
}

// serveArgs translates the router's flags into the command line of serve.
func (f *ownNodeFlags) serveArgs(line *kong.Context) (args []string, err error) {
	shortForms := map[string]string{} // the given flags, by their name in serve
	for _, flag := range line.Flags() {
		if !isShortForm(flag) || !isGiven(line, flag) {
			continue
		}
		name, value := strings.TrimPrefix(flag.Name, "node-"), fmt.Sprint(flag.Target.Interface())
		if list, ok := flag.Target.Interface().([]string); ok {
			value = kong.JoinEscaped(list, ',')
		}
		args, shortForms[name] = append(args, "--"+name+"="+value), flag.Name
	}
	for _, setting := range f.NodeFlag {
		setting = strings.TrimPrefix(setting, "--")
		switch name, _, _ := strings.Cut(setting, "="); {
		case name == "":
			return nil, fmt.Errorf("invalid --node-flag %q: expected NAME=VALUE", setting)
		case shortForms[name] != "":
			return nil, fmt.Errorf("--node-flag %s conflicts with --%s; give only one", name, shortForms[name])
		}
		args = append(args, "--"+setting)
	}
	return args, nil
}

// serveCommand returns what serve would run with these flags and an empty environment.
func (f *ownNodeFlags) serveCommand(line *kong.Context, log *slog.Logger) (*serveCmd, error) {
	args, err := f.serveArgs(line)
	if err != nil {
		return nil, err
	}
	s := &serveCmd{}
	s.tlsPrefix = "--node-tls"
	parser, err := kong.New(s, append([]kong.Option{kong.NoDefaultHelp(), kong.PostBuild(func(k *kong.Kong) error {
		for _, flag := range k.Model.Flags {
			flag.Envs, flag.Tag.Envs = nil, nil
		}
		return nil
	})}, pathMappers...)...)
	if err != nil {
		return nil, err
	}
	parsed, err := parser.Parse(args)
	if err != nil {
		return nil, fmt.Errorf("--node-flag: %w; see kvcluster serve --help", err)
	}
	warnIgnoredFlags(log, parsed, "serve")
	return s, nil
}

// startNode runs a node and makes it core's index. The router uses the node's HTTP API like any client, with a
// token that never leaves the process. ctx ends with a.ctx or with the node, which runs until stop is called.
// onHandler is its server.Config.OnHandler.
func (f *ownNodeFlags) startNode(a *app, line *kong.Context, core *routing.Config, onHandler func(http.Handler)) (ctx context.Context, stop func() error, err error) {
	s, err := f.serveCommand(line, a.log)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", errUsage, err)
	}
	var files auth.Files // apart from the router's, so that status has each fault once
	token := rand.Text()
	cfg, err := s.securedConfig(a, "", &files)
	if err == nil {
		cfg.Router.Access.Own = &server.TokenSet{}
		cfg.Router.Access.Own.Replace([]string{token})
		core.MemberToken, err = memberToken(&files, s.QueryTokenFile, cfg.Cluster)
	}
	if err == nil {
		err = cfg.Place(a.ctx, a.log)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", errUsage, err)
	}
	if cfg.Cluster != nil {
		f.member = cfg.Name
	}
	opened, serving := make(chan net.Addr, 3), make(chan struct{})
	startWait := memberStartWait
	if stored, _ := os.ReadDir(s.Data); len(stored) > 0 || f.previous != nil { // a first start has no directory
		startWait = restartWait
	}
	var stored atomic.Pointer[catalog.View]
	switch {
	case cfg.Cluster == nil:
		core.Drains = nil // they have ended with the previous node
	case core.Drains == nil && core.OnDrains != nil:
		cfg.OnStoredWorkers = stored.Store
	}
	if f.previous != nil && cfg.OnStoredWorkers == nil {
		// A member takes seconds to stop, so the router does not wait for an address and drains that it knows.
		host, port, _ := net.SplitHostPort(cfg.Router.Address) // it has been validated
		if host == "" || host == "localhost" {
			host = "127.0.0.1"
		}
		if at, err := netip.ParseAddrPort(net.JoinHostPort(host, port)); err == nil && at.Port() != 0 {
			opened <- net.TCPAddrFromAddrPort(at)
		}
	}
	cfg.AdaptThreads = false // the router needs the same threads
	cfg.Router.OnHandler = onHandler
	cfg.OnMemberPort = func(at net.Addr) { opened <- at }
	cfg.Router.OnListen = func(at net.Addr) {
		s.writeAddress(at, a.log)
		opened <- at
		close(serving)
	}
	log := a.log
	switch {
	case log.Enabled(a.ctx, slog.LevelDebug):
	case cfg.Cluster == nil:
		log = slog.New(nodeLog{log.Handler(), slog.LevelWarn})
	default:
		log = slog.New(nodeLog{log.Handler(), slog.LevelInfo})
	}

	ctx, endRouter := context.WithCancel(a.ctx)
	running, endNode := context.WithCancelCause(context.WithoutCancel(a.ctx))
	ended := make(chan error, 1)
	go func() {
		defer endRouter()
		defer files.Watch(a.log)()
		if f.previous != nil {
			<-f.previous
		}
		if running.Err() != nil {
			ended <- nil
			return
		}
		ended <- node.Run(running, cfg, log)
	}()
	stop = func() error {
		endNode(context.Cause(a.ctx))
		err := <-ended
		if errors.Is(err, server.ErrAddressInUse) {
			return fmt.Errorf("--node-listen: %w; to use a node that runs there, set --server", err)
		}
		if errors.Is(err, context.Canceled) { // the member was still starting
			return nil
		}
		return err
	}

	var at net.Addr
	select {
	case at = <-opened:
		select {
		case <-serving:
		case <-ctx.Done():
		case <-time.After(startWait):
		}
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return nil, nil, cmp.Or(stop(), ctx.Err())
	}
	if view := stored.Load(); view != nil {
		core.Drains = storedDrains(view, core.Group)
		core.OnDrains(core.Drains)
	}
	core.Index, core.IndexToken, core.IndexTLS = "http://"+dialable(at), func() string { return token }, nil
	core.IndexRoots = nil
	core.ProcessMemory = quota.Temporary
	if server := cfg.Router.Access.TLS; server != nil {
		core.Index, core.IndexTLS = "https://"+dialable(at), trustOnly(server)
	}
	a.log.Info("index node started", "dashboard", core.Index+"/ui#routing", "joinable", cfg.Cluster != nil)
	return ctx, stop, nil
}

// storedDrains returns the drains of a routing group in a node's catalog.
func storedDrains(view *catalog.View, group string) routing.Drains {
	drains := routing.Drains{}
	for _, w := range view.Workers() {
		if w.Drainers != 0 && w.Group.Key.RoutingGroup == group {
			for _, rank := range w.Ranks {
				drains[rank.ServingURL] = api.DrainPeriod(w.Period)
			}
		}
	}
	return drains
}

// memberToken returns the token with which a router queries the other members of its own node's cluster. All nodes
// have the same key and token files.
func memberToken(files *auth.Files, queryTokenFile string, cluster *node.ClusterConfig) (func() string, error) {
	switch {
	case queryTokenFile != "":
		return files.Token("--query-token-file", queryTokenFile)
	case cluster != nil && cluster.Keys != nil:
		return cluster.Keys.QueryToken, nil
	}
	return func() string { return "" }, nil
}

// dialable replaces a listener's wildcard host by loopback.
func dialable(listener net.Addr) string {
	at := *listener.(*net.TCPAddr)
	if at.IP.IsUnspecified() {
		at.IP = net.IPv4(127, 0, 0, 1)
	}
	return at.String()
}

// trustOnly returns a client configuration that accepts exactly the server's current certificate, which need not
// name the address that the router dials.
func trustOnly(server *tls.Config) *tls.Config {
	return &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(peer tls.ConnectionState) error {
		own, err := server.GetCertificate(nil)
		if err == nil && !bytes.Equal(peer.PeerCertificates[0].Raw, own.Certificate[0]) {
			return errors.New("the server's certificate is not that of --node-tls-cert-file")
		}
		return err
	}}
}

// nodeLog drops the messages of a router's node that would repeat the router's own. It keeps the audit log.
type nodeLog struct {
	slog.Handler
	least slog.Level
}

func (h nodeLog) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < h.least && r.Message != "admin call" && r.Message != "worker call" {
		return nil
	}
	if strings.HasPrefix(r.Message, "cannot connect to an engine") { // periodic; the router reports it once
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h nodeLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return nodeLog{h.Handler.WithAttrs(attrs), h.least}
}

func (h nodeLog) WithGroup(name string) slog.Handler {
	return nodeLog{h.Handler.WithGroup(name), h.least}
}
