//go:build ondemand

package envoy

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

// balancer is Envoy in front of three nodes, each of which runs one query at a time.
type balancer struct {
	*Envoy
	nodes []*rig.Node
}

// nodeKey yields the queries' token. A request that Envoy forwards needs one, also on loopback.
var nodeKey = bytes.Repeat([]byte{7}, 32)

func startNodes(t *testing.T) (nodes []*rig.Node) {
	launcher := &rig.Launcher{Command: []string{*ourBinary}, Dir: t.TempDir()}
	keyFile := t.TempDir() + "/key"
	must(t, os.WriteFile(keyFile, []byte(hex.EncodeToString(nodeKey)), 0o600))
	for i := range 3 {
		n, err := launcher.Start(t.Context(), fmt.Sprint("node", i), "--max-queries", "1", "--key-file", keyFile)
		must(t, err)
		watch(t, n.Process)
		must(t, n.AwaitHTTP(t.Context(), n.URL+"/ready"))
		nodes = append(nodes, n)
	}
	fleet, err := mockfleet.Start(1, mockengine.Config{Model: "chat", BlockSize: blockSize, Capacity: 1 << 10}, nil, slog.New(slog.DiscardHandler))
	must(t, err)
	t.Cleanup(func() { must(t, fleet.Close()) })
	must(t, fleet.Register(t.Context(), nodes[0].URL, "engine"))
	return nodes
}

// startBalancer retries every 503 and failed connection. settings are added to the nodes' cluster.
func startBalancer(t *testing.T, nodes []*rig.Node, settings object) balancer {
	var endpoints []object
	for _, n := range nodes {
		endpoints = append(endpoints, object{"address": address(strings.TrimPrefix(n.URL, "http://"))})
	}
	retries := object{"retry_on": "connect-failure,reset,retriable-status-codes", "retriable_status_codes": []int{503}, "num_retries": 2}
	route := object{"match": object{"prefix": "/"}, "route": object{"cluster": "nodes", "timeout": "0s", "retry_policy": retries}}
	edit := func(c *Config) {
		c.Manager["http_filters"] = c.Manager["http_filters"].([]any)[1:] // no picker
		c.Manager["route_config"] = object{"virtual_hosts": []object{{"name": "all", "domains": []string{"*"}, "routes": []object{route}}}}
		clear(c.Engines)
		maps.Copy(c.Engines, settings)
		c.Engines["name"] = "nodes"
		setEndpoints(c.Engines, endpoints)
	}
	e, err := Start(t.Context(), Options{Binary: *envoyBinary, Config: "../../../deploy/envoy.yaml", Dir: t.TempDir(), Edit: edit})
	must(t, err)
	watch(t, e.Process)
	return balancer{e, nodes}
}

// documentedOutlierDetection returns the settings that users copy.
func documentedOutlierDetection(t *testing.T) (settings object) {
	page, err := os.ReadFile("../../../docs/api.md")
	must(t, err)
	const key = "outlier_detection:"
	_, rest, found := strings.Cut(string(page), "```yaml\n"+key)
	if !found {
		t.Fatalf("docs/api.md has no YAML that begins with %q", key)
	}
	block, _, _ := strings.Cut(rest, "```")
	must(t, yaml.Unmarshal([]byte(key+block), &settings))
	return settings
}

func (b balancer) stat(t *testing.T, name string) int {
	t.Helper()
	return gauge(t, b.AdminURL+"/stats?filter=cluster.nodes", "cluster.nodes."+name+":")
}

// longQuery occupies a node for longer than the timeout that query states.
var longQuery = `{"model_name":"chat","token_ids":[` + strings.Repeat("1,", 200_000) + `1]}`

func (b balancer) query() (*http.Response, error) {
	req, err := http.NewRequest(http.MethodPost, b.URL+"/query", strings.NewReader(longQuery))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+auth.Token(nodeKey, auth.Query))
	req.Header.Set(api.TimeoutHeader, "1")
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return res, err
}

// surge sends too many queries until done. It returns the refusals that its clients got.
func (b balancer) surge(t *testing.T, what string, done func() bool) int {
	t.Helper()
	var refusals atomic.Int64
	var clients sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer clients.Wait()
	defer cancel()
	for range 32 {
		clients.Go(func() {
			for ctx.Err() == nil {
				res, err := b.query()
				switch {
				case err != nil:
					t.Errorf("a query failed: %v", err)
					return
				case res.StatusCode == http.StatusServiceUnavailable && res.Header.Get(api.OverloadedHeader) != "":
					refusals.Add(1)
				}
			}
		})
	}
	eventually(t, what, done)
	cancel()
	clients.Wait()
	return int(refusals.Load())
}

// refusals returns the number of queries that the nodes have refused.
func (b balancer) refusals(t *testing.T) (sum int) {
	for _, n := range b.nodes {
		sum += gauge(t, n.URL+"/metrics", `kvcluster_query_admissions_total{result="refused"}`)
	}
	return sum
}

func TestEnvoyInFrontOfNodes(t *testing.T) {
	nodes := startNodes(t)
	const (
		runsOfErrors = "outlier_detection.ejections_detected_consecutive_5xx"
		ejections    = "outlier_detection.ejections_enforced_total"
	)

	t.Run("repeats no refusal", func(t *testing.T) {
		b := startBalancer(t, nodes, nil)
		received := b.surge(t, "refusals", func() bool { return b.refusals(t) >= 20 })
		if refused := b.refusals(t); received != refused {
			t.Errorf("the nodes refused %d queries, and the clients got %d refusals", refused, received)
		}
	})
	// One refusal counts as a run of errors below, because five in a row depend on the machine's speed.
	t.Run("ejects a busy node with other settings", func(t *testing.T) {
		b := startBalancer(t, nodes, object{"outlier_detection": object{"consecutive_5xx": 1, "max_ejection_percent": 50}})
		b.surge(t, "an ejection", func() bool { return b.stat(t, ejections) > 0 })
	})
	t.Run("ejects only a dead node with the documented settings", func(t *testing.T) {
		settings := documentedOutlierDetection(t)
		settings["outlier_detection"].(object)["consecutive_5xx"] = 1
		b := startBalancer(t, nodes, settings)
		b.surge(t, "runs of errors", func() bool { return b.stat(t, runsOfErrors) >= 10 })
		if n := b.stat(t, ejections); n > 0 {
			t.Fatalf("%d busy nodes were ejected", n)
		}
		nodes[2].Kill()
		eventually(t, "an ejection", func() bool {
			get(t, b.URL+"/health")
			return b.stat(t, ejections) > 0
		})
		_, hosts := get(t, b.AdminURL+"/clusters")
		for _, n := range nodes {
			ejected := strings.Contains(hosts, strings.TrimPrefix(n.URL, "http://")+"::health_flags::/failed_outlier_check")
			if ejected == n.Running() {
				t.Errorf("%s: running is %v, and ejected is %v", n.Name, n.Running(), ejected)
			}
		}
	})
}
