package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/discovery"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// registerTimeout limits one request of a router that registers its engines.
const registerTimeout = 10 * time.Second

const enginesHelp = `With engine URLs, this process also runs an index node with the dashboard, and registers the
engines. It waits for those that are loading and follows their restarts. An engine without KV
events is served by conversation and load. With --data, other nodes can join the node.
Without URLs, it routes to the workers that are registered at --server with a serving URL.`

// engineArgs give the proxy or the picker engines of its own.
type engineArgs struct {
	Engines []string `arg:"" optional:"" name:"url" help:"Base URLs of vLLM or SGLang servers, such as http://10.0.0.7:8000."`
	enginePortFlags
	ownNodeFlags
}

// parseEngineURLs drops repetitions.
func parseEngineURLs(arguments []string) (urls []*url.URL, err error) {
	seen := map[api.ID]*url.URL{}
	for _, text := range arguments {
		u, err := api.ParseServingURL(text)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errUsage, err)
		}
		switch id := discovery.WorkerID(u); {
		case seen[id] == nil:
			seen[id], urls = u, append(urls, u)
		case seen[id].Scheme != u.Scheme:
			return nil, fmt.Errorf("%w: %s and %s would both be the worker %s; give one of them", errUsage, seen[id], u, id)
		}
	}
	return urls, nil
}

// startEngines follows the engine URLs, if there are any, and points core at them and at their index. The router
// must serve until ctx ends, and then call stop.
func (f *engineArgs) startEngines(a *app, line *kong.Context, listen string, core *routing.Config) (ctx context.Context, stop func() error, err error) {
	urls, err := parseEngineURLs(f.Engines)
	if err != nil {
		return nil, nil, err
	}
	ports, err := f.portsOf(urls)
	if err != nil {
		return nil, nil, err
	}
	ctx, stopNode := a.ctx, func() error { return nil }
	if runsOwnNode(line) {
		ctx, stopNode, err = f.startNode(a, line, core, nil)
	} else {
		err = refuseNodeFlags(line)
	}
	maintainer := f.maintainer(core.Name, listen)
	if err != nil || len(urls) == 0 && maintainer == catalog.UnnamedMaintainer {
		return ctx, stopNode, err
	}
	index, err := client.NewWithOptions(core.Index, client.Options{Timeout: registerTimeout, Token: core.IndexToken, Role: core.IndexRole, TLS: core.IndexTLS, RootCAs: core.IndexRoots})
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("%w: --server: %w", errUsage, err), stopNode())
	}
	static := discovery.NewStatic(discovery.StaticConfig{
		URLs:       urls,
		Ports:      ports,
		Group:      core.Group,
		EngineKey:  core.EngineKey,
		Poll:       core.Refresh,
		Maintainer: maintainer,
	}, index, a.log)
	following, cancel := context.WithCancel(context.WithoutCancel(ctx)) // an accepted request may still wait for its engine
	var running sync.WaitGroup
	if len(urls) == 0 {
		running.Go(func() { static.Release(following) })
	} else {
		core.Static = static
		running.Go(func() { static.Run(following) })
	}
	return ctx, func() error {
		cancel()
		running.Wait()
		index.Close()
		return stopNode()
	}, nil
}

// maintainer returns the name by which a router recognizes its registrations after a restart.
func (f *engineArgs) maintainer(routerName, listen string) string {
	host, err := os.Hostname()
	switch {
	case f.member != "":
		return catalog.MaintainerName("member", f.member)
	case routerName != "":
		return catalog.MaintainerName("router", routerName)
	case err != nil || strings.HasSuffix(listen, ":0"):
		return catalog.UnnamedMaintainer
	}
	return catalog.MaintainerName("router", host+"/"+listen)
}

// refuseNodeFlags is for a router without a node. It accepts keys of --config, which nodes may share.
func refuseNodeFlags(line *kong.Context) error {
	for _, p := range line.Path {
		if p.Flag != nil && !p.Resolved && p.Flag.Tag.Group == ownNodeGroup {
			return fmt.Errorf("%w: --%s configures the node in this process, which runs only with engine URLs and without --server or KVCLUSTER_SERVER", errUsage, p.Flag.Name)
		}
	}
	return nil
}

// enginePortFlags are shared by the commands that take engine URLs.
type enginePortFlags struct {
	EventsPort []uint16 `help:"Event port of engines that do not report it, such as vLLM before 0.31: one for all URLs, or one for each." placeholder:"PORT"`
	ReplayPort []uint16 `help:"Replay port of those engines, in the same form." placeholder:"PORT"`
}

// portsOf returns the ports of each URL.
func (f enginePortFlags) portsOf(urls []*url.URL) (map[string]engineapi.Ports, error) {
	switch n := len(f.EventsPort); {
	case n == 0 && len(f.ReplayPort) == 0:
		return nil, nil
	case len(urls) == 0:
		return nil, fmt.Errorf("%w: --events-port and --replay-port need engine URLs", errUsage)
	case n != 1 && n != len(urls):
		return nil, fmt.Errorf("%w: --events-port has %d ports for %d distinct URLs; give one for all, or one for each", errUsage, n, len(urls))
	case len(f.ReplayPort) != 0 && len(f.ReplayPort) != n:
		return nil, fmt.Errorf("%w: --replay-port has %d ports and --events-port %d; give as many of each", errUsage, len(f.ReplayPort), n)
	}
	type address struct {
		host string
		port uint16
	}
	ports, used := map[string]engineapi.Ports{}, map[address]bool{}
	for i, u := range urls {
		p := engineapi.Ports{Events: f.EventsPort[i%len(f.EventsPort)]}
		if len(f.ReplayPort) > 0 {
			p.Replay = f.ReplayPort[i%len(f.ReplayPort)]
		}
		for _, port := range []uint16{p.Events, p.Replay} {
			at := address{u.Hostname(), port}
			if used[at] && port != 0 {
				return nil, fmt.Errorf("%w: port %d of %s is given twice; give --events-port and --replay-port one port for each URL, separated by commas", errUsage, port, at.host)
			}
			used[at] = true
		}
		ports[u.String()] = p
	}
	return ports, nil
}
