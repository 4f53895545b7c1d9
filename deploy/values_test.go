//go:build ondemand

package deploy

import (
	"os/exec"
	"strings"
	"testing"
)

// TestChartValues needs only Helm, which reads every number of a values file as a float.
func TestChartValues(t *testing.T) {
	const image, proxy = "image: {repository: r, tag: t}\n", "proxy: {enabled: true}\n"
	for _, c := range []struct{ values, want, not string }{
		{"image: {repository: r, tag: 20261228}", `"r:20261228"`, "e+07"},
		{"image: {repository: r, tag: '1.10'}", `"r:1.10"`, "Error"},
		{"image: {repository: r, tag: 1.10}", "put it in quotes", "r:1.1"},
		{image + "inferencePool: {matchLabels: {build: 20261228}}", "--selector=build=20261228", "e+07"},
		{image + "discovery: {selector: a=b, namespaces: [20261228], defaults: {model: 20261228}}", "--default=model=20261228", "e+07"},
		{image + "proxy: {enabled: true, extraArgs: [--body-memory, 100000000]}", `- "100000000"`, "e+08"},
		{image + "proxy: {enable: true}", "enable", "StatefulSet"},
		{image + "extraArgs: [--leave-timeout=10m]", "terminationGracePeriodSeconds: 1250", "Error"},
		{image + "leaveOnScaleDown: false", "terminationGracePeriodSeconds: 645", "kind: Role"},
		{image + proxy, "appProtocol: http}", "appProtocol: tcp"},
		{image + "strictMesh: true", "{name: http, port: 8090, appProtocol: tcp}\n    - {name: gossip, port: 7946, appProtocol: tcp}", "appProtocol: http}"},
		{image + proxy + "strictMesh: true\ninferencePool: {matchLabels: {a: b}}", "{name: peers, port: 9090, appProtocol: tcp}", " port: 9090}"},
		{image + "strictMesh: true\ndynamo: {enabled: true}", "{name: rpc, port: 9005, appProtocol: tcp}", "Error"},
		{image + "dynamo: {enabled: true, ports: {rpc: 7001}}", `value: "7001"`, "9005"},
		{image + "dynamo: {enabled: true, ports: {metrics: 7002}}", "--metrics-listen=:7002", "dynamo-metrics, port: 9090"},
		{image + "dynamo: {enabled: true, ports: {response: 7003}}", "--response-port=7003", "--dynamo-recovery-port"},
		{image + "dynamo: {enabled: true, ports: {recovery: 7004}}", "--dynamo-recovery-port=7004", "--response-port"},
		{image + "storage: {class: fast}", "class", "StatefulSet"},
		{image + proxy, "key: report-token", "key: register-token"},
		{image + "inferencePool: {matchLabels: {a: b}}", "key: report-token", "Error"},
		{image + proxy + "auth: {from: query, routerRole: register}", "--report-token-file", "key: report-token"},
		{image + proxy + "auth: {existingSecret: s}", "[token, report,", "report-token"},
		{image + proxy + "auth: {existingSecret: s, from: query}", "[token, report,", "report-token"},
		{image + proxy + "auth: {existingSecret: s, routerRole: report}", "--report-token-file", "key: register-token"},
		{image + proxy + "auth: {from: admin}", "--admin-token-file", "--token-file=/etc"},
		{image + "maxProtocol: 15", "--max-protocol=15", "--insecure"},
		{image + "auth: {insecure: true}", "- --insecure", "--max-protocol"},
		{image + "auth: {anonymousClients: true}", "--port=8090", "--listen"},
		{image + proxy, "--metrics-listen=:9090", "--public-metrics"},
		{image + "proxy: {enabled: true, publicMetrics: true}", "--public-metrics", "Error"},
		{image + "dynamo: {enabled: true}\nnetworkPolicy: {enabled: false}", "Deployment", "NetworkPolicy"},
		{image + "dynamo: {enabled: true}\nnetworkPolicy: {dynamo: [{ipBlock: {cidr: 10.1.0.0/16}}]}", "10.1.0.0/16", "Error"},
		{image + "inferencePool: {matchLabels: {a: b}}\nnetworkPolicy: {gateways: [{ipBlock: {cidr: 10.1.0.0/16}}]}", "10.1.0.0/16", "envoy-gateway-system"},
		{image + "engineKeySecret: s\ndynamo: {enabled: true, env: {DYN_TCP_RPC_PORT: 20261}}", `value: "20261"`, "--engine-key-file"},
		{image + "dynamo: {enabled: true, env: {ETCD_ENDPOINTS: [a, b], UNSET: null}}", `value: "a,b"`, "UNSET"},
		{image + "dynamo: {enabled: true, env: {ETCD_ENDPOINTS: http://a:2379,http://b:2379}}", "has commas in quotes", "Deployment"},
		{image + "dynamo: {enabled: true, env: {ETCD_ENDPOINTS: a,b}}", "has commas in quotes", "Deployment"},
		{image + "dynamo: {enabled: true, env: {ETCD_ENDPOINTS: 'http://a:2379,http://b:2379'}}", `"http://a:2379,http://b:2379"`, "--shadow"},
		{image + "dynamo: {enabled: true, shadow: true}", "- --shadow", "Error"},
		{image + "dynamo: {enabled: true, env: {A: {valueFrom: {secretKeyRef: {name: s, key: k}}}}}", `"A", valueFrom: {"secretKeyRef"`, "map["},
		{image + "dynamo: {enabled: true, env: {A: {secretKeyRef: {name: s}}}}", "expected one text", "map["},
		{image + "proxy: {enabled: true, extraArgs: [[a, b]]}", "expected one text", "[a b]"},
	} {
		helm := exec.Command("helm", "template", "kvcluster", "helm", "--values", "-")
		helm.Stdin = strings.NewReader(c.values)
		if out, err := helm.CombinedOutput(); !strings.Contains(string(out), c.want) || strings.Contains(string(out), c.not) {
			t.Errorf("%q: want %q without %q: %v, %.200q", c.values, c.want, c.not, err, out)
		}
	}
}
