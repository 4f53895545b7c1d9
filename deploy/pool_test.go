//go:build ondemand

package deploy

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
)

var poolDefinition = flag.String("kubernetes.pool-definition", "", "the upstream CustomResourceDefinition of InferencePool")

const poolOptions = `
nodes: 1
dedicatedCores: 1
extraArgs: [--drain-timeout=1m]
proxy: {enabled: true, replicas: 1}
inferencePool: {matchLabels: {app: vllm, version: 1}, name: llama, port: 8001}
picker: {tlsSecret: tls, extraArgs: [--drain, 1m30s]}
serviceMonitor: {enabled: true}
`

// testPool follows docs/kubernetes.md, and takes the gateway's part.
func (k *fakeKubelet) testPool() {
	var definition object
	raw, err := os.ReadFile(*poolDefinition)
	k.check(errors.Join(err, yaml.Unmarshal(raw, &definition)))
	k.api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition, nil)
	const pools = "/apis/inference.networking.k8s.io/v1/namespaces/plain/inferencepools"
	k.poll("InferencePool is defined", func() error { _, err := k.send("GET", apiServer+pools, k.token, nil, nil); return err })
	k.api("POST", "/api/v1/namespaces/plain/secrets", object{"metadata": object{"name": "tls"}, "data": object{"tls.crt": k.cert, "tls.key": k.key}}, nil)
	k.routeFrom("edge")
	k.install("p", "plain", "-f", k.write("pool.yaml", []byte(poolOptions)))

	k.await("all pods are ready without a worker", func() error {
		for _, p := range k.running {
			if err := errors.Join(expect(p.ready, "%s is not ready", p.Metadata.Name), k.probe(p, p.Spec.Containers[0].LivenessProbe)); err != nil {
				return err
			}
		}
		return expect(len(k.running) == 5, "%d pods run", len(k.running))
	})
	for _, p := range k.running {
		want := map[string]int{"node": 995, "picker": 105, "proxy": 1815, "discovery": 30}[p.Metadata.Labels["app.kubernetes.io/component"]]
		k.check(expect(p.Spec.TerminationGracePeriodSeconds == want, "%s has a grace period of %d s, want %d", p.Metadata.Name, p.Spec.TerminationGracePeriodSeconds, want))
	}
	k.await("the pickers follow each other, and the proxy has a metrics port", func() error {
		for _, p := range k.running {
			want, routes := map[string]string{"picker": "1", "proxy": "0"}[p.Metadata.Labels["app.kubernetes.io/component"]]
			if !routes {
				continue
			}
			res, err := http.Get("http://" + p.ip + ":9090/metrics")
			if err != nil {
				return err
			}
			metrics, err := io.ReadAll(res.Body)
			res.Body.Close()
			if !strings.Contains(string(metrics), "\nkvcluster_proxy_peers "+want+"\n") {
				return errors.Join(err, fmt.Errorf("%s does not have %s peers", p.Metadata.Name, want))
			}
		}
		return nil
	})
	var policy json.RawMessage
	k.api("GET", "/apis/networking.k8s.io/v1/namespaces/plain/networkpolicies/p-kvcluster-picker", nil, &policy)
	k.check(expect(strings.Contains(string(policy), `"values":["edge","plain"]`), "the pickers do not admit the gateway of an existing route: %s", policy))
	var status struct {
		Process struct {
			Pinned []int `json:"pinned_cpus"`
		}
	}
	k.check(k.exec("p-kvcluster-0", &status, "status"))
	class := k.running["p-kvcluster-0"].Status.QOSClass
	k.check(expect(class == "Guaranteed" && len(status.Process.Pinned) > 0, "dedicatedCores gives the class %s and the cores %v", class, status.Process.Pinned))

	var pool struct {
		Spec struct {
			Selector          struct{ MatchLabels map[string]string }
			TargetPorts       []struct{ Number int }
			EndpointPickerRef struct {
				Name string
				Port struct{ Number int }
			}
		}
	}
	k.api("GET", pools+"/llama", nil, &pool)
	picker := fmt.Sprintf("%s.plain.svc:%d", pool.Spec.EndpointPickerRef.Name, pool.Spec.EndpointPickerRef.Port.Number)
	port := pool.Spec.TargetPorts[0].Number
	awaitPicks := func(what string, want ...string) {
		k.await(what, func() error {
			var got []string
			for range 20 {
				endpoint, err := k.pick(picker)
				if err != nil {
					return err
				}
				got = append(got, endpoint)
			}
			slices.Sort(got)
			return expect(slices.Equal(slices.Compact(got), want), "picked %q, want %q", got, want)
		})
	}
	first := k.runPoolPod("first", "127.0.2.11", port, pool.Spec.Selector.MatchLabels)
	k.runPoolPod("outside", "127.0.2.13", port, map[string]string{"app": "vllm"})
	awaitPicks("the picker returns the pool's pod", first)
	second := k.runPoolPod("second", "127.0.2.12", port, pool.Spec.Selector.MatchLabels)
	k.api("DELETE", "/api/v1/namespaces/plain/pods/first?gracePeriodSeconds=600", nil, nil)
	k.await("a terminating pod is drained and stays registered", func() error {
		var workers []struct{ Draining bool }
		err := k.exec("p-kvcluster-0", &workers, "workers")
		return errors.Join(err, expect(len(workers) == 2 && workers[0].Draining && !workers[1].Draining, "workers %+v", workers))
	})
	awaitPicks("the picker avoids it", second)
	k.uninstall("p")
}

// routeFrom creates an HTTPRoute with a Gateway in another namespace, and one in its own.
func (k *fakeKubelet) routeFrom(namespace string) {
	k.api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json.RawMessage(`{
"metadata":{"name":"httproutes.gateway.networking.k8s.io","annotations":{"api-approved.kubernetes.io":"unapproved, a stand-in"}},
"spec":{"group":"gateway.networking.k8s.io","scope":"Namespaced","names":{"plural":"httproutes","kind":"HTTPRoute"},
"versions":[{"name":"v1","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}]}}`), nil)
	route := object{
		"apiVersion": "gateway.networking.k8s.io/v1",
		"kind":       "HTTPRoute",
		"metadata":   object{"name": "route"},
		"spec":       object{"parentRefs": []object{{"name": "shared", "namespace": namespace}, {"name": "own"}}},
	}
	k.poll("HTTPRoute is defined", func() error {
		_, err := k.send("POST", apiServer+"/apis/gateway.networking.k8s.io/v1/namespaces/plain/httproutes", k.token, route, nil)
		return err
	})
}

// runPoolPod creates a ready pod whose server reports its settings as vLLM does, and returns its endpoint.
func (k *fakeKubelet) runPoolPod(name, ip string, port int, labels map[string]string) string {
	k.spawn(name, nil, k.binary, "mock", "-n", "1", "--requests", "1", "--speedup", "0", "--bind-host", ip, "--base-port", "5557", "--stay", "--quiet")
	mux := http.NewServeMux()
	for path, body := range map[string]string{
		"/kv_event_sources": `{"0":{"endpoint":"tcp://*:5557","replay_endpoint":"tcp://*:5558"}}`, "/metrics": `vllm:cache_config_info{block_size="16"} 1`,
		"/v1/models": `{"data":[{"id":"llama"}]}`, "/health": "",
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })
	}
	l, err := net.Listen("tcp", net.JoinHostPort(ip, fmt.Sprint(port)))
	k.check(err)
	k.Cleanup(func() { l.Close() })
	go http.Serve(l, mux)

	const pods = "/api/v1/namespaces/plain/pods"
	restricted := object{"runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": object{"drop": []string{"ALL"}}, "seccompProfile": object{"type": "RuntimeDefault"}}
	k.api("POST", pods, object{
		"metadata": object{"name": name, "labels": labels},
		"spec":     object{"nodeName": "machine-0", "containers": []object{{"name": "engine", "image": "engine", "securityContext": restricted}}},
	}, nil)
	k.api("PATCH", pods+"/"+name+"/status", runningStatus(ip, true), nil)
	return l.Addr().String()
}

// pick sends one completion request through ext_proc, and returns its destination.
func (k *fakeKubelet) pick(picker string) (string, error) {
	trusted := &tls.Config{RootCAs: k.http.Transport.(*http.Transport).TLSClientConfig.RootCAs}
	conn, err := grpc.NewClient("passthrough:///"+picker, grpc.WithTransportCredentials(credentials.NewTLS(trusted)), grpc.WithNoProxy())
	k.check(err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(k.Context(), 10*time.Second)
	defer cancel()
	stream, err := extprocv3.NewExternalProcessorClient(conn).Process(ctx)
	if err != nil {
		return "", err
	}
	headers := &corev3.HeaderMap{Headers: []*corev3.HeaderValue{{Key: ":method", RawValue: []byte("POST")}, {Key: ":path", RawValue: []byte("/v1/completions")}}}
	err = errors.Join(
		stream.Send(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: &extprocv3.HttpHeaders{Headers: headers}}}),
		stream.Send(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestBody{
			RequestBody: &extprocv3.HttpBody{Body: []byte(`{"model":"llama","prompt":[1,2,3]}`), EndOfStream: true},
		}}))
	response, lost := stream.Recv()
	if err = errors.Join(err, lost); err != nil {
		return "", err
	}
	for _, h := range response.GetRequestHeaders().GetResponse().GetHeaderMutation().GetSetHeaders() {
		if strings.EqualFold(h.GetHeader().GetKey(), "x-gateway-destination-endpoint") {
			return string(h.GetHeader().GetRawValue()), nil
		}
	}
	return "", fmt.Errorf("no destination in %v", response)
}

func (k *fakeKubelet) probeGRPC(address, service string) error {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	k.check(err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(k.Context(), 5*time.Second)
	defer cancel()
	health, err := grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: service})
	return errors.Join(err, expect(health.GetStatus() == grpc_health_v1.HealthCheckResponse_SERVING, "%s is %v", service, health.GetStatus()))
}
