package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// outsider is a host without credentials. The nodes are on the hosts before it.
const outsider = rig.Host(4)

const (
	localNode  = "127.0.0.1:8090"
	clusterKey = "000102030405060708090a0b0c0d0e0f000102030405060708090a0b0c0d0e0f"
	withKey    = " --key-file cluster.key"
	oneQuery   = `/query {"model_name":"m","token_ids":[1,2,3,4]}`
	chatBody   = `/v1/chat/completions {"model":"m","messages":[{"role":"user","content":"a question of several blocks"}]`
)

func at(h rig.Host, port int) string { return fmt.Sprint(h.IP(), ":", port) }

func bearer(token string) []string { return []string{"Authorization", "Bearer " + token} }

// memberLine is the command of docs/cluster.md, without its secrets. The hosts share their name and files.
func memberLine(h rig.Host) string {
	return fmt.Sprintf("serve --seeds 10.77.0.1,10.77.0.2,10.77.0.3 --host %s --data n%d --listen 0.0.0.0:8090 --name n%[2]d --machine m%[2]d", h.IP(), h)
}

func registration(id, more string) string {
	return fmt.Sprintf(`/register {"instance_id":%q,"model_name":"m","block_size":4,"endpoint":"ipc:///nonexistent/%[1]s"%s}`, id, more)
}

// awaitSettled waits until the three nodes are ready, and a restart of one would cost nothing.
func (m *machines) awaitSettled() {
	m.Helper()
	for h := rig.Host(1); h < outsider; h++ {
		m.awaitReply(h, "GET "+localNode+"/ready", "")
		for _, text := range []string{`"alive":3`, `"cannot_lose":""`, `"changes":0`, `"unready_partitions":0`} {
			m.awaitReply(h, "GET "+localNode+"/status", text)
		}
	}
}

// serveEngine runs a mock vLLM at the hub, and counts the requests that it gets.
func (m *machines) serveEngine() (url string, requests *atomic.Int64) {
	engine, err := mockengine.NewServer(mockengine.Config{Model: "m", BlockSize: 4, Buffer: 1000, Host: rig.Hub.IP()}, newSockets(m))
	if err != nil {
		m.Fatal(err)
	}
	l, err := net.Listen("tcp", at(rig.Hub, 0))
	if err != nil {
		m.Fatal(err)
	}
	requests = new(atomic.Int64)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		engine.ServeHTTP(w, r)
	})}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- engine.Run(ctx) }()
	go func() { _ = server.Serve(l) }() // returns when closed
	m.Cleanup(func() {
		server.Close()
		stop()
		<-ended
		engine.Close()
	})
	return "http://" + l.Addr().String(), requests
}

func TestClusterByTheManualIsClosed(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		m.run("no member starts without a key", func(m *machines) {
			m.mustFail(1, memberLine(1), "openssl rand -hex 32")
			m.mustFail(outsider, "join 10.77.0.1 --data n1", "--key-file")
			if _, err := os.Stat("n1"); err == nil {
				m.Error("the refused node has created its data directory")
			}
		})
		m.write("cluster.key", clusterKey)
		for h := rig.Host(1); h < outsider; h++ {
			m.start(h, memberLine(h)+withKey)
		}
		m.awaitSettled()
		m.expect(m.request(1, "POST "+localNode+registration("w", `,"cache_salt":"private"`)), 201, "")
		node := at(2, 8090)

		m.write("other.key", strings.Repeat("ab", 32))
		m.mustFail(outsider, "join 10.77.0.1 --name n4 --insecure", "this node has no key")
		m.mustFail(outsider, "join 10.77.0.1 --name n4 --key-file other.key", "another gossip key")

		const worker = ` {"instance_id":"w","model_name":"m"}`
		m.run("changes", func(m *machines) {
			for line, role := range map[string]string{
				"POST /drain" + worker: "register", "POST /unregister" + worker: "register", "POST " + registration("x", ""): "register",
				"POST /replicas?count=1": "admin", "POST /members/n3/leave": "admin", "DELETE /members/n3": "admin",
				"POST /routing/report {}": "report",
			} {
				m.expect(m.request(outsider, strings.Replace(line, " ", " "+node, 1)), 401, "`kvcluster token "+role+" ")
			}
		})
		m.run("reads", func(m *machines) {
			for _, line := range []string{"POST " + oneQuery, "GET /dump", "GET /workers", "GET /services", "GET /status", "GET /members", "GET /explain"} {
				m.expect(m.request(outsider, strings.Replace(line, " ", " "+node, 1)), 401, "`kvcluster token query ")
			}
		})
		for _, path := range []string{"/health", "/ready", "/metrics", "/ui"} {
			r := m.request(outsider, "GET "+node+path)
			if r.status != 200 || strings.Contains(r.body, "private") || strings.Contains(r.body, "nonexistent") {
				m.Errorf("%s: %d %s", path, r.status, r.body)
			}
		}

		m.mustRun(outsider, "token query -o query.token"+withKey)
		m.mustRun(outsider, "workers -s "+node+" --token-file query.token")
		m.mustFail(outsider, "drain w -s "+node+" --token-file query.token"+withKey, "the token has the query role")
		m.mustFail(outsider, "status -s "+node+" --key-file other.key", "unknown bearer token")
		for _, line := range []string{"status", "members", "shards", "export", "replicas", "replicas 2", "snapshot", "drain w", "unregister w -m m"} {
			m.mustRun(outsider, line+" -s "+node+withKey)
		}
	})
}

func TestLoneNodesAndRoutersAreClosed(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		m.run("a serving URL at a proxy's node", testOnlyRouteSetsServingURLs)
		m.run("--port", testAnonymousPort)
		m.run("a router's load and metrics", testRoutersPrivateRoutes)
		m.run("DNS rebinding", func(m *machines) {
			m.start(1, "serve")
			m.awaitReply(1, "GET "+localNode+"/ready", "")
			page := []string{"Host", "page.example:8090", "Origin", "http://page.example:8090"}
			m.expect(m.request(1, "POST "+localNode+registration("w", ""), page...), 401, "Host")
			m.expect(m.request(1, "GET "+localNode+"/workers", page[:2]...), 401, "Host")
			m.expect(m.request(1, "GET "+localNode+"/workers", "X-Forwarded-For", outsider.IP()), 401, "forwarded")
			m.expect(m.request(1, "POST "+localNode+registration("w", ""), "Host", "localhost:8090", "Origin", "http://localhost:8090"), 201, "")
		})
		m.run("a generated key", func(m *machines) {
			var token string
			for range 2 { // the token outlasts a restart
				p := m.start(1, "serve --listen 0.0.0.0:8090")
				m.awaitReply(outsider, "GET "+at(1, 8090)+"/ready", "")
				m.expect(m.request(outsider, "GET "+at(1, 8090)+"/workers"), 401, "kvcluster token query")
				if token == "" {
					token = m.mustRun(1, "token query")
				}
				m.awaitLog(p, os.Getenv("XDG_CONFIG_HOME")+"/kvcluster/key")
				m.expect(m.request(outsider, "GET "+at(1, 8090)+"/workers", bearer(token)...), 200, "")
				m.terminate(p)
			}
		})
		m.run("a refused router", func(m *machines) {
			engine, _ := m.serveEngine()
			m.start(1, "serve --listen 0.0.0.0:8090")
			m.awaitReply(1, "GET "+localNode+"/ready", "")
			proxy := m.start(2, "proxy --server 10.77.0.1 "+engine)
			m.awaitReply(2, "POST 127.0.0.1:8080"+chatBody+"}", "choices")
			m.awaitLog(proxy, "kvcluster token route")
		})
		m.run("a proxy's clients", testProxyKeepsClientsApart)
	})
}

func testOnlyRouteSetsServingURLs(m *machines) {
	engine, _ := m.serveEngine()
	foreign, foreignRequests := m.serveEngine()
	const registrar = "the-register-token"
	m.write("register.token", registrar)
	m.write("cluster.key", clusterKey)
	m.start(1, "proxy --listen 0.0.0.0:8080 --node-listen 0.0.0.0:8090 --refresh 100ms --register-token-file register.token "+engine+withKey)
	node, chat := "POST "+at(1, 8090), "POST "+at(1, 8080)+chatBody+"}"
	m.awaitReply(1, "GET "+localNode+"/workers", engine)
	own := strings.TrimPrefix(engine, "http://")
	withURL := registration("x", `,"serving_url":"`+foreign+`"`)

	m.expect(m.request(outsider, node+withURL), 401, "token")
	for _, line := range []string{
		withURL,
		registration(own, `,"dp_rank":1`),
		`/drain {"instance_id":"` + own + `"}`,
		`/undrain {"instance_id":"` + own + `"}`,
		`/unregister {"instance_id":"` + own + `","model_name":"m"}`,
		`/unregister {"instance_id":"` + own + `","modelname":"m","type":"vLLM"}`,
	} {
		m.expect(m.request(outsider, node+line, bearer(registrar)...), 403, "`kvcluster token route ")
	}
	m.expect(m.request(outsider, node+registration("x", `,"dp_rank":7,"topic":"other"`), bearer(registrar)...), 201, "")
	m.expect(m.request(outsider, node+`/drain {"instance_id":"x"}`, bearer(registrar)...), 200, "")
	time.Sleep(300 * time.Millisecond) // the proxy reads the worker list meanwhile
	for range 20 {
		m.awaitReply(outsider, chat, "choices")
	}
	if n := foreignRequests.Load(); n > 0 {
		m.Fatalf("the foreign engine got %d requests", n)
	}
	m.expect(m.request(outsider, node+withURL, bearer(m.mustRun(1, "token route"+withKey))...), 201, "")
	if r := m.request(1, "GET "+localNode+"/workers?instance_id=x"); strings.Contains(r.body, `"draining":true`) {
		m.Errorf("the registrar's drain keeps prompts from the engine: %s", r.body)
	}
	await(m, time.Minute, func() string {
		if foreignRequests.Load() == 0 {
			return "the proxy ignores an engine of the role route"
		}
		return ""
	})
}

func testAnonymousPort(m *machines) {
	m.start(1, "serve --port 8090")
	node := at(1, 8090)
	m.awaitReply(outsider, "GET "+node+"/ready", "")
	m.expect(m.request(1, "POST "+localNode+registration("served", `,"cache_salt":"private","serving_url":"http://127.0.0.1:1"`)), 201, "")
	for line, status := range map[string]int{
		"POST " + registration("x", `,"serving_url":"http://127.0.0.1:1"`): 401,
		`POST /unregister {"instance_id":"served","model_name":"m"}`:       401,
		`POST /drain {"instance_id":"source"}`:                             401,
		"GET /workers?view=routing":                                        401,
		"GET /explain":                                                     401,
		"GET /status":                                                      401,
		"POST " + registration("source", ""):                               201,
		"POST " + oneQuery:                                                 200,
		"GET /workers":                                                     200,
		"GET /workers?streams=false":                                       200,
		"GET /workers?model_name=m":                                        200,
		"GET /services":                                                    200,
		"GET /global_view":                                                 200,
		"GET /dump":                                                        200,
	} {
		if r := m.request(outsider, strings.Replace(line, " ", " "+node, 1)); r.status != status || strings.Contains(r.body, "private") {
			m.Errorf("%s: got %d %s, want %d", line, r.status, r.body, status)
		}
	}
	m.expect(m.request(outsider, "POST "+node+`/unregister {"instance_id":"source","model_name":"m"}`), 200, "")
	m.expect(m.request(1, "GET "+localNode+"/workers"), 200, "private")
}

func testRoutersPrivateRoutes(m *machines) {
	for _, h := range []rig.Host{1, 2} {
		m.start(h, "proxy --listen 0.0.0.0:8080 --metrics-listen 0.0.0.0:9090 --load-peers 10.77.0.1:9090,10.77.0.2:9090")
	}
	m.start(3, "proxy --listen 0.0.0.0:8080")
	m.awaitReply(outsider, "GET "+at(1, 9090)+"/metrics", "kvcluster_proxy_peers 1")
	m.expect(m.request(outsider, "GET "+at(1, 9090)+"/load"), 403, "--load-peers")
	m.expect(m.request(1, "GET 127.0.0.1:9090/load", "Host", "page.example"), 403, "--load-peers")
	m.expect(m.request(1, "GET 127.0.0.1:9090/load"), 200, "")
	m.awaitReply(3, "GET 127.0.0.1:8080/metrics", "kvcluster_proxy_ranks")
	m.expect(m.request(outsider, "GET "+at(3, 8080)+"/metrics"), 403, "--metrics-listen")
}

func testProxyKeepsClientsApart(m *machines) {
	index, engine := routingtest.NewFake(m.T), routingtest.NewEngine(m.T)
	routingtest.ServeTenants(m.T, index, engine, "sglang", "1.0.1")
	m.start(rig.Hub, "proxy --listen 0.0.0.0:8080 --public-routing --index-timeout 10s --server "+index.URL)
	send := func(members string) reply { return m.request(outsider, "POST "+at(rig.Hub, 8080)+chatBody+members+"}") }
	predicted := func(members string) string { return send(members).header.Get("X-Kvcluster-Predicted-Tokens") }
	routingtest.Await(m.T, "4", func() string { return predicted(`,"extra_key":"tenant"`) })
	if got := predicted(""); got != "0" {
		m.Errorf("another client's prediction is %q", got)
	}
	m.expect(send(`,"kv_transfer_params":{"remote_host":"`+outsider.IP()+`"}`), 403, "kv_transfer_params")
	m.expect(send(`,"kv_transfer_params":{"lmcache.skip_save":true}`), 200, "")
}
