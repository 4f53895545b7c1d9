package routebench

import (
	"context"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/suite/envoy"
)

func port(address string) string { return address[strings.LastIndex(address, ":")+1:] }

func (d *deployment) startIndex(ctx context.Context) error {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	url := "http://" + at[0]
	d.index.urls = []string{url}
	if err := d.run(&d.index, url+"/ready", d.Kvcluster, "serve", "--listen", at[0]); err != nil {
		return err
	}
	if err := d.index.await(ctx); err != nil {
		return err
	}
	return d.fleet.Register(ctx, url, "engine")
}

func (d *deployment) startReplicas(ctx context.Context, g *generation) error {
	var pickers []envoy.Picker
	free, err := rig.FreeAddresses(3 * d.replicas)
	if err != nil {
		return err
	}
	for at := range slices.Chunk(free, 3) {
		d.peers = append(d.peers, at[1])
	}
	for at := range slices.Chunk(free, 3) {
		command, ready := d.command(at)
		if err := d.run(g, ready, slices.Concat(command, d.Flags[d.policy])...); err != nil {
			return err
		}
		g.urls, pickers = append(g.urls, "http://"+at[0]), append(pickers, envoy.Picker{Address: at[0], Health: at[2]})
		if d.policy == SMG && d.meshSeed == "" { // the others join it
			d.meshSeed = at[2]
			if err := g.await(ctx); err != nil {
				return err
			}
		}
	}
	if err := g.await(ctx); err != nil || d.policy != Envoy {
		return err
	}
	gateway, err := envoy.Start(ctx, envoy.Options{Binary: d.Envoy, Config: d.EnvoyConfig, Dir: d.dir, Pickers: pickers})
	if err == nil {
		g.urls, g.processes = []string{gateway.URL}, append(g.processes, gateway.Process)
	}
	return err
}

// command returns the command line of one replica, which serves on at[0] and has its metrics
// on at[1]. smg's manual advises a low threshold for bursts. Its event-driven mode needs gRPC engines.
// SMGSticky has no mesh: the load balancer keeps each session on one replica.
func (d *deployment) command(at []string) (command []string, ready string) {
	listen, url := at[0], "http://"+at[0]
	switch d.policy {
	case Proxy, Envoy:
		command = []string{d.Kvcluster, "proxy"}
		if d.policy == Envoy {
			command = []string{d.Kvcluster, "picker", "--health-listen", at[2]}
		}
		return append(command, "--server", d.index.urls[0], "--listen", listen, "--metrics-listen", at[1], "--load-peers", strings.Join(d.peers, ",")), "http://" + at[1] + "/ready"
	case SMG, SMGSticky:
		command = []string{
			filepath.Join(d.Rivals, "smg"), "launch", "--policy", "cache_aware", "--disable-tokenizer-autoload", "--log-level", "warn",
			"--load-monitor-interval", "1", "--balance-abs-threshold", "4",
		}
		if d.policy == SMG && d.replicas > 1 {
			command = append(command, "--enable-mesh", "--mesh-host", "127.0.0.1", "--mesh-port", port(at[2]))
			if d.meshSeed != "" {
				command = append(command, "--mesh-peer-urls", d.meshSeed)
			}
		}
	case VLLMCache:
		command = []string{filepath.Join(d.Rivals, "vllm-router"), "--policy", "cache_aware", "--log-level", "error"}
	case VLLMKV:
		command = []string{
			filepath.Join(d.Rivals, "vllm-router"), "--policy", "kv_aware", "--log-level", "error",
			"--kv-event-model", model, "--kv-event-block-size", strconv.Itoa(blockSize),
		}
		for i, engine := range d.fleet.Engines {
			at, worker := engine.Endpoint(), d.fleet.URLs[i]
			command = append(command, "--kv-event-source", worker+"="+at.Publish, "--kv-event-replay-source", worker+"="+at.Replay)
		}
	}
	return slices.Concat(command, []string{
		"--host", "127.0.0.1", "--port", port(at[0]), "--prometheus-host", "127.0.0.1", "--prometheus-port", port(at[1]), "--worker-urls",
	}, d.fleet.URLs), url + "/readiness"
}
