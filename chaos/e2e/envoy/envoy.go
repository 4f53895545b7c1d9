// Package envoy runs Envoy on loopback for tests and benchmarks. Its configuration is derived
// from deploy/envoy.yaml, so that what users copy is what is tested.
package envoy

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

type object = map[string]any

// Picker holds the loopback addresses of one picker.
type Picker struct{ Address, Health string }

// Options configures Start.
type Options struct {
	Binary, Config string
	Dir            string // for the derived configuration and the log
	Pickers        []Picker
	Edit           func(*Config) // may be nil
}

// Config holds the parts of a configuration that are changed.
type Config struct{ Listener, Manager, Filter, Engines, Pickers object }

// Envoy is a running Envoy.
type Envoy struct {
	*rig.Process
	URL, AdminURL string
}

// Start returns once Envoy has checked the health of each picker.
func Start(ctx context.Context, o Options) (*Envoy, error) {
	at, err := rig.FreeAddresses(2)
	if err != nil {
		return nil, err
	}
	config, err := derive(o, at[0], at[1])
	if err != nil {
		return nil, fmt.Errorf("derive Envoy's configuration from %s: %w", o.Config, err)
	}
	name := fmt.Sprint("envoy-", port(at[0]))
	file := filepath.Join(o.Dir, name+".yaml")
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}
	launcher := rig.Launcher{Command: []string{o.Binary}, Dir: o.Dir}
	p, err := launcher.Run(name, "-c", file, "--concurrency", "1", "--disable-hot-restart", "--log-level", "warn")
	if err != nil {
		return nil, err
	}
	e := &Envoy{p, "http://" + at[0], "http://" + at[1]}
	if err := p.AwaitHTTP(ctx, e.AdminURL+"/ready"); err != nil {
		p.Stop()
		return nil, err
	}
	return e, nil
}

func derive(o Options, listen, adminListen string) ([]byte, error) {
	raw, err := os.ReadFile(o.Config)
	if err != nil {
		return nil, err
	}
	var root object
	if err := yaml.Unmarshal(raw, &root); err != nil {
		return nil, err
	}
	at := func(node any, path ...any) object {
		for _, step := range path {
			if key, ok := step.(string); ok {
				parent, _ := node.(object)
				node = parent[key]
			} else if list, _ := node.([]any); step.(int) < len(list) {
				node = list[step.(int)]
			} else {
				node = nil
			}
		}
		found, ok := node.(object)
		if !ok && err == nil {
			err = fmt.Errorf("%v is missing; start from deploy/envoy.yaml", path)
		}
		return found
	}
	admin, listener := at(root, "admin"), at(root, "static_resources", "listeners", 0)
	manager := at(listener, "filter_chains", 0, "filters", 0, "typed_config")
	c := Config{
		Listener: listener, Manager: manager, Filter: at(manager, "http_filters", 0, "typed_config"),
		Engines: at(root, "static_resources", "clusters", 0), Pickers: at(root, "static_resources", "clusters", 1),
	}
	if err != nil {
		return nil, err
	}
	admin["address"], listener["address"] = address(adminListen), address(listen)
	var endpoints []object
	for _, p := range o.Pickers {
		endpoints = append(endpoints, object{"address": address(p.Address), "health_check_config": object{"port_value": port(p.Health)}})
	}
	setEndpoints(c.Pickers, endpoints)
	if o.Edit != nil {
		o.Edit(&c)
	}
	return yaml.Marshal(root)
}

func port(address string) uint16 { return netip.MustParseAddrPort(address).Port() }

func address(at string) object {
	return object{"socket_address": object{"address": "127.0.0.1", "port_value": port(at)}}
}

func setEndpoints(cluster object, endpoints []object) {
	var list []object
	for _, e := range endpoints {
		list = append(list, object{"endpoint": e})
	}
	cluster["load_assignment"] = object{"cluster_name": cluster["name"], "endpoints": []object{{"lb_endpoints": list}}}
}
