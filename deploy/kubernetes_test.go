//go:build ondemand

package deploy

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	kubernetesBinary = flag.String("kubernetes.binary", "", "kvcluster binary for TestKubernetes")
	kubernetesHosts  = flag.String("kubernetes.hosts", "", "file that is mounted at /etc/hosts")
)

const (
	enginePods = "/api/v1/namespaces/engines/pods"
	allOptions = `
auth: {from: query}
tls: {existingSecret: tls}
engineKeySecret: engine
proxy: {enabled: true, replicas: 1}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
extraArgs: [--allow-engines=127.0.2.0/24]
discovery:
  selector: app=engine
  namespaces: [engines]
  defaults: {events-port: 5557, replay-port: 5558, block-size: 16, model: default}
`
)

func expect(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// TestKubernetes installs the chart on a real control plane, and runs the pods that its
// controllers create as processes.
func TestKubernetes(t *testing.T) {
	if *kubernetesBinary == "" {
		t.Fatal("-kubernetes.binary is not set; run make test-kubernetes")
	}
	k := &fakeKubelet{
		controlPlane: startControlPlane(t, "kvcluster.full.svc", "*.kvcluster-nodes.full.svc", "p-kvcluster-picker.plain.svc"),
		binary:       *kubernetesBinary, hosts: *kubernetesHosts, running: map[string]*runningPod{},
	}
	k.prepare()
	k.testValues()
	k.testPool()
	k.testDefaults()
	k.testUpgrade()

	k.install("kvcluster", "full", "-f", k.write("values.yaml", []byte(allOptions)))
	k.awaitMembers("kvcluster", 3)
	k.testAccess()
	worker := k.testDiscovery()
	k.testRestarts(worker)
	k.testLostDisk(worker)
	k.api("DELETE", enginePods+"/e", nil, nil)
	k.awaitWorkers("a deleted pod is unregistered")
}

func (k *fakeKubelet) prepare() {
	for _, name := range []string{"plain", "full"} {
		k.api("POST", "/api/v1/namespaces", object{"metadata": object{"name": name, "labels": object{"pod-security.kubernetes.io/enforce": "restricted"}}}, nil)
	}
	k.api("POST", "/api/v1/namespaces", object{"metadata": object{"name": "engines"}}, nil)
	for i := range 3 {
		k.api("POST", "/api/v1/nodes", object{"metadata": object{"name": fmt.Sprint("machine-", i), "labels": object{"topology.kubernetes.io/zone": fmt.Sprint("zone-", i)}}}, nil)
	}
	k.api("POST", "/api/v1/namespaces/full/secrets", object{"metadata": object{"name": "tls"}, "data": object{"tls.crt": k.cert, "ca.crt": k.cert, "tls.key": k.key}}, nil)
	k.api("POST", "/api/v1/namespaces/full/secrets", object{"metadata": object{"name": "engine"}, "stringData": object{"key": "engine-key"}}, nil)
	// This definition has no schema, so the ServiceMonitor's fields are not validated.
	k.api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json.RawMessage(`{"metadata":{"name":"servicemonitors.monitoring.coreos.com"},
"spec":{"group":"monitoring.coreos.com","scope":"Namespaced","names":{"plural":"servicemonitors","kind":"ServiceMonitor"},
"versions":[{"name":"v1","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}]}}`), nil)
}

func (k *fakeKubelet) install(release, namespace string, args ...string) {
	k.Helper()
	_, err := k.helm(append([]string{"upgrade", "--install", "--reuse-values", release, "helm", "-n", namespace, "--set", "image.repository=kvcluster,image.tag=test,minReadySeconds=1"}, args...)...)
	k.check(err)
}

// exec runs a command as kubectl exec would, and decodes its output.
func (k *fakeKubelet) exec(pod string, out any, args ...string) error {
	p := k.running[pod]
	if p == nil {
		return fmt.Errorf("%s is not running", pod)
	}
	cmd := exec.Command(p.Path, append(args, "--json", "--timeout", "10s")...)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = p.Env, &stderr
	text, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: kvcluster %s: %w: %s", pod, args[0], err, &stderr)
	}
	return json.Unmarshal(text, out)
}

// awaitMembers waits until every node is ready and sees n active members, each at its pod's
// current IP and in its machine's zone.
func (k *fakeKubelet) awaitMembers(set string, n int) {
	k.Helper()
	k.await(fmt.Sprintf("%s has %d members", set, n), func() error {
		for i := range n {
			name := fmt.Sprintf("%s-%d", set, i)
			if p := k.running[name]; p == nil || !p.ready || p.terminated {
				return fmt.Errorf("%s is not ready", name)
			} else if err := k.probe(p, p.Spec.Containers[0].LivenessProbe); err != nil {
				return err
			}
			var members []struct {
				Name, Phase, HTTP, Zone string
				Alive                   bool
			}
			if err := k.exec(name, &members, "members"); err != nil {
				return err
			}
			good := len(members) == n
			for _, m := range members {
				p := k.running[m.Name]
				good = good && p != nil && m.Alive && m.Phase == "active" && strings.Contains(m.HTTP, p.ip+":") && strings.HasPrefix(m.Zone, "zone-")
			}
			if !good {
				return fmt.Errorf("%s sees %+v", name, members)
			}
		}
		return nil
	})
}

// awaitRollout waits until all of the given pods have been replaced, one at a time.
func (k *fakeKubelet) awaitRollout(old map[string]*runningPod, set string) {
	k.Helper()
	k.await(set+" has restarted", func() error {
		stopping, left := 0, 0
		for name, p := range old {
			if p.Spec.Subdomain == set+"-nodes" && k.running[name] == p {
				left++
				if p.terminated {
					stopping++
				}
			}
		}
		k.check(expect(stopping <= 1, "%d nodes stop at once", stopping))
		return expect(left == 0, "%d old pods remain", left)
	})
}

func (k *fakeKubelet) testValues() {
	for values, want := range map[string]string{
		"image.tag=": "image.repository", "nodes=0": "nodes", "auth.from=root": "from", "replicaCount=3": "replicaCount",
		"inferencePool.servers=9": "servers", "inferencePool.matchLabels.a=b,discovery.selector=c": "unset discovery.selector",
	} {
		if out, err := k.helm("template", "helm", "--set", "image.repository=kvcluster,image.tag=test,"+values); err == nil || !strings.Contains(out, want) {
			k.Errorf("%s: error %v, want one about %s", values, err, want)
		}
	}
	// The options that the other releases leave out, with the longest name that Helm allows.
	name := strings.Repeat("n", 53)
	k.install(name, "plain", "--set", "auth.from=none,auth.existingSecret=own,discovery.selector=a,discovery.allNamespaces=true,proxy.enabled=true,"+
		"serviceMonitor.enabled=true,storage.className=fast,zoneSpread=DoNotSchedule,nodeSelector.a=b,tolerations[0].operator=Exists,imagePullSecrets[0].name=s")
	_, err := k.send("GET", apiServer+"/api/v1/pods", k.serviceAccountToken("plain", name[:52]+"-discovery"), nil, nil)
	k.check(err)
	k.uninstall(name)
}

func (k *fakeKubelet) uninstall(release string) {
	_, err := k.helm("uninstall", release, "-n", "plain")
	k.check(err)
	for name, p := range k.running {
		p.kill()
		delete(k.running, name)
	}
	k.poll("a release is uninstalled", func() error {
		var left struct{ Items []any }
		k.api("DELETE", "/api/v1/namespaces/plain/pods?gracePeriodSeconds=0", nil, &left)
		return expect(len(left.Items) == 0, "%d pods remain", len(left.Items))
	})
}

func (k *fakeKubelet) testDefaults() {
	k.install("a", "plain", "--set", "nodes=1")
	k.awaitMembers("a-kvcluster", 1)
	old := maps.Clone(k.running)
	k.install("a", "plain", "--set", "nodes=4")
	k.awaitRollout(old, "a-kvcluster")
	k.awaitMembers("a-kvcluster", 4)

	first := k.running["a-kvcluster-0"]
	k.install("a", "plain", "--set", "nodes=3")
	k.await("the fourth node has stopped", func() error { return expect(k.running["a-kvcluster-3"] == nil, "it still runs") })
	k.awaitMembers("a-kvcluster", 3)
	k.check(expect(k.running["a-kvcluster-0"] == first, "scaling from 4 to 3 nodes restarted a pod"))
	k.uninstall("a")
}

func (k *fakeKubelet) testAccess() {
	discovery := k.serviceAccountToken("full", "kvcluster-discovery")
	for _, request := range []string{"GET /api/v1/pods", "GET /api/v1/namespaces/full/pods", "GET /api/v1/namespaces/engines/secrets", "DELETE " + enginePods + "/e"} {
		method, path, _ := strings.Cut(request, " ")
		if status, _ := k.send(method, apiServer+path, discovery, nil, nil); status != http.StatusForbidden {
			k.Errorf("%s as discovery: status %d", request, status)
		}
	}
	var monitor struct {
		Spec struct {
			Endpoints []struct {
				Scheme        string
				Authorization struct{ Credentials struct{ Name, Key string } }
			}
		}
	}
	k.api("GET", "/apis/monitoring.coreos.com/v1/namespaces/full/servicemonitors/kvcluster", nil, &monitor)
	scrape := monitor.Spec.Endpoints[0]
	token := k.secret("full", scrape.Authorization.Credentials.Name)[scrape.Authorization.Credentials.Key]
	for token, want := range map[string]int{"": http.StatusUnauthorized, string(token): http.StatusOK} {
		if status, err := k.send("GET", scrape.Scheme+"://"+k.running["kvcluster-0"].ip+":8090/metrics", token, nil, nil); status != want {
			k.Errorf("scrape: status %d, want %d: %v", status, want, err)
		}
	}
}

// runEngine gives the engine pod an IP, and starts a mock engine there.
func (k *fakeKubelet) runEngine(ip string) *process {
	k.api("PATCH", enginePods+"/e/status", runningStatus(ip, true), nil)
	return k.spawn("engine", nil, k.binary, "mock", "-n", "1", "--requests", "10", "--speedup", "0", "--bind-host", ip, "--base-port", "5557", "--stay", "--quiet")
}

// awaitWorkers waits for exactly these "ID ENDPOINT" pairs, and for a complete score if there are any.
func (k *fakeKubelet) awaitWorkers(what string, want ...string) {
	k.Helper()
	k.await(what, func() error {
		var workers []struct {
			ID        string `json:"instance_id"`
			Endpoints map[string]string
		}
		if err := k.exec("kvcluster-0", &workers, "workers"); err != nil {
			return err
		}
		var got []string
		for _, w := range workers {
			got = append(got, w.ID+" "+w.Endpoints["0"])
		}
		if !slices.Equal(got, want) || len(want) == 0 {
			return expect(slices.Equal(got, want), "workers %q, want %q", got, want)
		}
		var response json.RawMessage
		err := k.exec("kvcluster-0", &response, "query", "--model", "annotated", "--tokens", strings.Repeat("0,", 15)+"0")
		return errors.Join(err, expect(regexp.MustCompile(`"longest_matched": ?16`).Match(response), "response %s", response))
	})
}

func (k *fakeKubelet) testDiscovery() (worker string) {
	create := func() string {
		var pod podObject
		k.api("POST", enginePods, json.RawMessage(`{"metadata":{"name":"e","labels":{"app":"engine"},"annotations":{"kvcluster/model":"annotated"}},
"spec":{"containers":[{"name":"engine","image":"engine"}]}}`), &pod)
		return "k8s/engines/e/" + pod.Metadata.UID
	}
	pod := func(component string) *runningPod {
		for _, p := range k.running {
			if p.Metadata.Labels["app.kubernetes.io/component"] == component {
				return p
			}
		}
		k.Fatalf("no %s pod runs", component)
		return nil
	}
	id := create()
	engine := k.runEngine("127.0.2.1")
	k.awaitWorkers("an engine pod is registered and scored", id+" tcp://127.0.2.1:5557")
	k.await("the proxy has a worker", func() error {
		_, err := k.send("GET", "http://"+pod("proxy").ip+":8080/ready", "", nil, nil)
		return err
	})
	engine.kill()
	engine = k.runEngine("127.0.2.2")
	k.awaitWorkers("the worker follows a new IP", id+" tcp://127.0.2.2:5557")
	k.api("PATCH", enginePods+"/e", object{"metadata": object{"labels": object{"app": "other"}}}, nil)
	k.awaitWorkers("a pod without the label is unregistered")
	k.api("PATCH", enginePods+"/e", object{"metadata": object{"labels": object{"app": "engine"}}}, nil)
	k.awaitWorkers("it returns with the label", id+" tcp://127.0.2.2:5557")

	k.destroy(pod("discovery").Metadata.Name)
	engine.kill()
	k.api("DELETE", enginePods+"/e", nil, nil)
	worker = create() + " tcp://127.0.2.2:5557"
	k.runEngine("127.0.2.2")
	k.awaitWorkers("a pod that was replaced while discovery was down is a new worker", worker)
	return worker
}

func (k *fakeKubelet) testRestarts(worker string) {
	evict := func(name string) (int, error) {
		return k.send("POST", apiServer+k.running[name].path()+"/eviction", k.token, object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": name}}, nil)
	}
	old := maps.Clone(k.running)
	k.await("one node is evicted", func() error { _, err := evict("kvcluster-1"); return err })
	if status, err := evict("kvcluster-2"); status != http.StatusTooManyRequests {
		k.Fatalf("the disruption budget did not refuse a second eviction: status %d: %v", status, err)
	}
	k.awaitRollout(map[string]*runningPod{"kvcluster-1": old["kvcluster-1"]}, "kvcluster")
	k.awaitMembers("kvcluster", 3)

	old, secret := maps.Clone(k.running), k.secret("full", "kvcluster")
	k.install("kvcluster", "full", "--set", "memoryLimit=900M")
	k.check(expect(maps.EqualFunc(secret, k.secret("full", "kvcluster"), slices.Equal), "the upgrade changed the secrets"))
	k.awaitRollout(old, "kvcluster")
	k.awaitMembers("kvcluster", 3)
	k.awaitWorkers("scores survive a rolling upgrade", worker)

	for i := range 3 {
		k.destroy(fmt.Sprint("kvcluster-", i))
	}
	k.awaitMembers("kvcluster", 3)
	k.awaitWorkers("scores survive a crash of all nodes, with new IPs", worker)
}

// testLostDisk starts pod 0 with an empty volume while the other nodes are down.
func (k *fakeKubelet) testLostDisk(worker string) {
	for i := range 3 {
		k.destroy(fmt.Sprint("kvcluster-", i))
	}
	k.check(os.RemoveAll(k.volume("data-kvcluster-0")))
	k.held = map[string]bool{"kvcluster-1": true, "kvcluster-2": true}
	k.await("pod 0 waits for the others", func() error {
		err := k.exec("kvcluster-0", new(any), "workers")
		return expect(err != nil && strings.Contains(err.Error(), "may already have a cluster"), "%v", err)
	})
	k.runFor("pod 0 keeps waiting", 5*time.Second)
	k.check(expect(!k.running["kvcluster-0"].ready, "pod 0 is ready on its own"))
	k.held = nil
	k.awaitMembers("kvcluster", 3)
	k.awaitWorkers("pod 0 has rejoined with an empty disk", worker)
	if n := strings.Count(k.log("kvcluster-0")+k.log("kvcluster-1")+k.log("kvcluster-2"), "bootstrapping a cluster"); n != 1 {
		k.Errorf("%d bootstraps, want 1", n)
	}
}
