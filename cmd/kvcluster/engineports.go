package main

import (
	"fmt"
	"net/url"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
)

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
