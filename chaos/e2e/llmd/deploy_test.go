//go:build ondemand

package llmd

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/e2e/envoy"
	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

const (
	model     = "bench"
	blockSize = 16
	// replayBuffer is vLLM's default number of batches kept for replay.
	replayBuffer = 10000
	// llm-d needs event ports at fixed distances. The namespace is empty, and rig.FreeAddresses begins far above.
	firstEventsPort = 2000
	// portsPerEngine counts the consecutive ports for HTTP, events and replay.
	portsPerEngine = 3
	// A picker has settled once it uses less than this share of a core.
	idleShare = 0.05
)

var eventsPorts atomic.Int32 // taken so far

// config has the scorers and weights of llm-d's example for its precise index.
const config = `apiVersion: llm-d.ai/v1
kind: EndpointPickerConfig
plugins:
- {name: files, type: file-discovery, parameters: {path: %q}}
- {type: token-producer, parameters: {modelName: %s, vllm: {url: %q}}}
- {name: index, %s}
- {type: prefix-cache-scorer, parameters: {prefixMatchInfoProducerName: index}}
- type: kv-cache-utilization-scorer
- type: queue-scorer
- type: max-score-picker
- type: endpoint-notification-source
schedulingProfiles:
- name: default
  plugins: [{pluginRef: prefix-cache-scorer, weight: 2}, {pluginRef: kv-cache-utilization-scorer}, {pluginRef: queue-scorer}, {pluginRef: max-score-picker}]
dataLayer:
  discovery: {endpoints: {pluginRef: files}}
%s`

// deployment is the engines, the tokenizer and the index of one replay. The test's cleanup stops them.
type deployment struct {
	t       *testing.T
	dir     string
	engines []*mockengine.Server
	node    []*rig.Process // empty with llm-d's index
}

func deploy(t *testing.T, plugin bool) *deployment {
	d, endpoints := &deployment{t: t, dir: t.ArtifactDir()}, "endpoints:\n"
	events := firstEventsPort + int(eventsPorts.Add(int32(portsPerEngine**engines)))
	// llm-d's index gets its best settings: replay, credit for requests just routed, and an entry of each kind per engine and block.
	index := fmt.Sprintf(`type: precise-prefix-cache-producer, parameters: {speculativeIndexing: true, tokenProcessorConfig: {blockSizeTokens: %d},
    indexerConfig: {kvBlockIndexConfig: {inMemoryConfig: {podCacheSize: %d}}},
    kvEventsConfig: {podDiscoveryConfig: {podLabelSelector: "", socketPort: %d, replaySocketPort: %d}}}`, blockSize, 2**engines, events+relayOffset, events+1)
	sources, node := "  sources: [{pluginRef: endpoint-notification-source, extractors: [{pluginRef: index}]}]\n", ""
	if plugin {
		at := freeAddresses(t, 1)[0]
		node = "http://" + at
		d.node = []*rig.Process{d.run("node", *kvcluster, "serve", "--listen", at)}
		must(t, d.node[0].AwaitHTTP(t.Context(), node+"/ready"))
		// The engines pause for a query, so a timeout would only measure the machine.
		index, sources = fmt.Sprintf("type: kvcluster, parameters: {server: %q, timeout: 2s}", node), ""
	}
	for i := range *engines {
		offset := portsPerEngine * i
		fleet, err := mockfleet.Start(1, mockengine.Config{
			Model: model, BlockSize: blockSize, Capacity: *capacity, Hash: mockengine.HashFast, Hardware: enginemodel.Sparse(),
			Buffer: replayBuffer, BasePort: events + offset - 1, Topic: "kv@engine@{model}",
		}, nil, slog.New(slog.DiscardHandler))
		must(t, err)
		t.Cleanup(func() { must(t, fleet.Close()) })
		if plugin {
			must(t, fleet.Register(t.Context(), node, fmt.Sprint("engine", i, "-")))
		} else {
			relay(t, events+offset)
		}
		d.engines = append(d.engines, fleet.Engines[0])
		// llm-d adds rankIndex to the event ports.
		endpoints += fmt.Sprintf("- {name: engine%d, address: 127.0.0.1, port: %q, rankIndex: %d}\n", i, port(fleet.URLs[0]), offset)
	}
	routes := http.NewServeMux()
	routes.HandleFunc("POST /v1/completions/render", mockengine.Render)
	tokenizer := httptest.NewServer(routes)
	t.Cleanup(tokenizer.Close)
	list := filepath.Join(d.dir, "endpoints.yaml")
	must(t, os.WriteFile(list, []byte(endpoints), 0o600))
	must(t, os.WriteFile(filepath.Join(d.dir, "picker.yaml"), fmt.Appendf(nil, config, list, model, tokenizer.URL, index, sources), 0o600))
	return d
}

func (d *deployment) run(name string, command ...string) *rig.Process {
	p, err := (&rig.Launcher{Command: command, Dir: d.dir}).Run(name)
	must(d.t, err)
	d.t.Cleanup(func() {
		p.Kill()
		log, err := os.ReadFile(p.Log)
		if n := strings.Count(string(log), "Connected subscriber socket"); err != nil || n > len(d.engines) {
			d.t.Errorf("the comparison is unfair: llm-d connected %d times to %d engines (error %v)", n, len(d.engines), err)
		}
	})
	return p
}

// generation is a set of pickers behind one Envoy.
type generation struct {
	pickers []*rig.Process
	gateway *envoy.Envoy
}

// startPickers returns once the pickers have settled, so llm-d's index has time to replay all events.
func (d *deployment) startPickers(n int) *generation {
	t, g := d.t, &generation{}
	var addresses []envoy.Picker
	free := freeAddresses(t, 3*n)
	for at := range slices.Chunk(free, 3) {
		addresses = append(addresses, envoy.Picker{Address: at[0], Health: at[1]})
		g.pickers = append(g.pickers, d.run("picker-"+port(at[0]), *picker, "--config-file", filepath.Join(d.dir, "picker.yaml"), "--pool-name", model,
			"--grpc-port", port(at[0]), "--grpc-health-port", port(at[1]), "--metrics-port", port(at[2]), "--metrics-endpoint-auth=false", "--tracing=false", "--v=0",
			"--secure-serving=false",            // generating a certificate takes seconds of CPU
			"--refresh-metrics-interval=250ms")) // at the default of 50 ms, polling would hide the cost of the index
	}
	for i, p := range g.pickers {
		must(t, p.AwaitHTTP(t.Context(), "http://"+free[3*i+2]+"/metrics"))
	}
	const window = 3 * time.Second
	for range 20 {
		before := cpu(t, g.pickers)
		time.Sleep(window)
		if (cpu(t, g.pickers) - before).Seconds() < idleShare*float64(n)*window.Seconds() {
			break
		}
	}
	var err error
	g.gateway, err = envoy.Start(t.Context(), envoy.Options{
		Binary: *envoyBinary, Config: *envoyConfig, Dir: d.dir, Pickers: addresses,
		Edit: func(c *envoy.Config) { delete(c.Pickers, "transport_socket") },
	})
	must(t, err)
	t.Cleanup(func() { g.gateway.Kill() })
	return g
}

func freeAddresses(t *testing.T, n int) []string {
	at, err := rig.FreeAddresses(n)
	must(t, err)
	return at
}

func port(address string) string { return address[strings.LastIndex(address, ":")+1:] }

func cpu(t *testing.T, processes []*rig.Process) (sum time.Duration) {
	for _, p := range processes {
		used, err := p.CPU()
		must(t, err)
		sum += used
	}
	return sum
}

// memory returns the anonymous resident memory in MiB, which leaves out the shared executables.
func memory(t *testing.T, processes []*rig.Process) (mib float64) {
	for _, p := range processes {
		kb, err := strconv.ParseFloat(strings.TrimSuffix(meter.ProcField(fmt.Sprintf("/proc/%d/status", p.PID()), "RssAnon"), " kB"), 64)
		must(t, err)
		mib += kb / 1024
	}
	return mib
}
