package deploy

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"time"
)

// scrapeProxy runs a proxy for the node whose address is in a file, and returns the samples of its metrics.
// Many series appear only after their event, so it drains one worker, and causes a refusal and a scored response.
func (b *binary) scrapeProxy(ctx context.Context, nodeFile string) (samples []string, problem string) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"data":[{"id":"m"}],"usage":{"prompt_tokens":2,"prompt_tokens_details":{"cached_tokens":1}}}`)
	}))
	defer engine.Close()
	publisher, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err.Error()
	}
	defer publisher.Close()
	node, err := os.ReadFile(nodeFile)
	if err != nil {
		return nil, err.Error()
	}
	proxyFile := nodeFile + ".proxy"
	caFile := nodeFile + ".ca" // for the series of secrets
	withCertificate := httptest.NewTLSServer(nil)
	withCertificate.Close()
	if err := os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: withCertificate.Certificate().Raw}), 0o600); err != nil {
		return nil, err.Error()
	}
	proxy := exec.CommandContext(ctx, b.path, "proxy", "--server", "http://"+string(node), "--ca-file", caFile,
		"--listen", "127.0.0.1:0", "--address-file", proxyFile, "--refresh", "50ms")
	if err := proxy.Start(); err != nil {
		return nil, err.Error()
	}
	defer func() { _, _ = proxy.Process.Kill(), proxy.Wait() }()

	post := func(address []byte, route, body string) { // a failure shows as a missing sample
		if resp, err := http.Post("http://"+string(address)+route, "application/json", strings.NewReader(body)); err == nil {
			resp.Body.Close()
		}
	}
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		for _, id := range []string{"serving", "drained"} {
			post(node, "/register", fmt.Sprintf(`{"instance_id":%q,"topic":%[1]q,"model_name":"m","block_size":1,"endpoint":"tcp://%s","serving_url":"%s/%[1]s"}`,
				id, publisher.Addr(), engine.URL))
		}
		_ = exec.CommandContext(ctx, b.path, "drain", "drained", "--server", string(node)).Run()
		address, _ := os.ReadFile(proxyFile) // empty until the proxy listens
		if len(address) == 0 {
			continue
		}
		post(address, "/no/such/route", "{}")
		post(address, "/v1/completions", `{"model":"m","prompt":[1,2]}`)
		if _, problem = metricsOf(proxyFile, "kvcluster_proxy_rank_out"); problem != "" {
			continue
		}
		if _, problem = metricsOf(nodeFile, "kvcluster_model_saturated"); problem != "" {
			continue
		}
		if samples, problem = metricsOf(proxyFile, `kvcluster_proxy_predicted_cached_tokens_total{reported="true"}`); problem == "" {
			return samples, ""
		}
	}
	return nil, "proxy: " + ctx.Err().Error() + "; " + problem
}

// scrapeMisses returns the node's samples once it has measured the queries of scrapeProxy.
func scrapeMisses(ctx context.Context, nodeFile string) (samples []string, problem string) {
	for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		if samples, problem = metricsOf(nodeFile, "kvcluster_hit_rate_by_capacity"); problem == "" {
			return samples, ""
		}
	}
	return nil, "misses: " + ctx.Err().Error() + "; " + problem
}

// scrapeQueryServer is scrapeProxy for Dynamo's query server. It adds the node's samples for a deployment.
func (b *binary) scrapeQueryServer(ctx context.Context, nodeFile string) (samples []string, problem string) {
	node, err := os.ReadFile(nodeFile)
	if err != nil {
		return nil, err.Error()
	}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err.Error()
	}
	address := free.Addr().String()
	free.Close()
	addressFile := nodeFile + ".dynamo"
	if err := os.WriteFile(addressFile, []byte(address), 0o644); err != nil {
		return nil, err.Error()
	}
	cards := nodeFile + ".discovery/v1/mdc"
	const card = `{"type":"Model","namespace":"shop","component":"backend","card_json":{"display_name":"m"}}`
	if err := errors.Join(os.MkdirAll(cards, 0o755), os.WriteFile(cards+"/worker", []byte(card), 0o644)); err != nil {
		return nil, err.Error()
	}
	server := exec.CommandContext(ctx, b.path, "dynamo", "--server", string(node), "--metrics-listen", address)
	server.Env = []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + nodeFile + ".discovery", "DYN_TCP_RPC_HOST=127.0.0.1"}
	if err := server.Start(); err != nil {
		return nil, err.Error()
	}
	defer func() { _, _ = server.Process.Kill(), server.Wait() }()
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		var ofNode []string
		if ofNode, problem = metricsOf(nodeFile, "kvcluster_deployment_failing"); problem != "" {
			continue
		}
		samples, problem = metricsOf(addressFile, "kvcluster_dynamo_ranks")
		if problem == "" {
			return append(samples, ofNode...), ""
		}
	}
	return nil, "query server: " + ctx.Err().Error() + "; " + problem
}
