package deploy

import (
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

type renderedContainer struct {
	Args         []string
	VolumeMounts []struct{ Name string } `yaml:"volumeMounts"`
}

type renderedPod struct {
	InitContainers []renderedContainer `yaml:"initContainers"`
	Containers     []renderedContainer
	Volumes        []struct {
		Name      string
		Projected struct {
			Sources []struct {
				Secret *struct{ Items []struct{ Key string } }
			}
		}
	}
}

type renderedWorkload struct {
	Kind string
	Spec struct{ Template struct{ Spec renderedPod } }
}

// credentials returns the Secrets' entries that the main container can read, and the tokens that are derived for it.
func (p renderedPod) credentials() (names []string) {
	for _, init := range p.InitContainers {
		names = append(names, init.Args[1]+"-token")
	}
	for _, v := range p.Volumes {
		if !slices.Contains(p.Containers[0].VolumeMounts, struct{ Name string }{v.Name}) {
			continue
		}
		for _, source := range v.Projected.Sources {
			if source.Secret == nil {
				continue
			}
			if source.Secret.Items == nil {
				names = append(names, "everything")
			}
			for _, item := range source.Secret.Items {
				names = append(names, item.Key)
			}
		}
	}
	return names
}

func TestChartGivesEachComponentItsRole(t *testing.T) {
	testtier.System.Require(t)
	want := map[string]string{"discover": "route-token", "dynamo": "register-token", "proxy": "report-token", "picker": "report-token"}
	for _, auth := range []string{"", "auth: {from: query}", "auth: {from: admin}", "auth: {existingSecret: s}", "auth: {existingSecret: s, from: query}", "auth: {existingSecret: s, from: none}"} {
		got := map[string]string{}
		for _, w := range renderChart[renderedWorkload](t, "kvcluster", "inference", monitoredValues+auth) {
			if pod := w.Spec.Template.Spec; w.Kind == "Deployment" {
				got[pod.Containers[0].Args[0]] = strings.Join(pod.credentials(), " ")
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("with %q the components have %v, want %v", auth, got, want)
		}
	}
}

func TestChartGivesQueryServersNoEngineKey(t *testing.T) {
	testtier.System.Require(t)
	got := map[string]bool{}
	for _, w := range renderChart[renderedWorkload](t, "kvcluster", "inference", monitoredValues+"engineKeySecret: engines") {
		if pod := w.Spec.Template.Spec; w.Kind == "Deployment" {
			got[pod.Containers[0].Args[0]] = slices.Contains(pod.credentials(), "key")
		}
	}
	if want := map[string]bool{"discover": true, "dynamo": false, "proxy": true, "picker": true}; !maps.Equal(got, want) {
		t.Errorf("the components that can read it are %v, want %v", got, want)
	}
}

func TestChartGivesOnlyRoutersTheTenants(t *testing.T) {
	testtier.System.Require(t)
	for _, w := range renderChart[renderedWorkload](t, "kvcluster", "inference", monitoredValues+"tenantsSecret: teams") {
		if pod := w.Spec.Template.Spec; len(pod.Containers) > 0 {
			args := pod.Containers[0].Args
			routes := args[0] == "proxy" || args[0] == "picker"
			if slices.Contains(pod.credentials(), "tenants.yaml") != routes || slices.Contains(args, "--tenants-file=/etc/kvcluster/tenants.yaml") != routes {
				t.Errorf("%q can read %q", args, pod.credentials())
			}
		}
	}
}

type labelSelector struct {
	MatchLabels      labelSet `yaml:"matchLabels"`
	MatchExpressions []struct {
		Key, Operator string
		Values        []string
	} `yaml:"matchExpressions"`
}

// matches knows the operators Exists and In.
func (s labelSelector) matches(labels labelSet) bool {
	for _, e := range s.MatchExpressions {
		value, has := labels[e.Key]
		if !has || e.Operator != "Exists" && !slices.Contains(e.Values, value) {
			return false
		}
	}
	return len(s.MatchLabels) == 0 || s.MatchLabels.selects(labels)
}

type ingressRule struct {
	Ports []struct{ Port int }
	From  []struct {
		Namespaces *labelSelector `yaml:"namespaceSelector"`
		Pods       labelSelector  `yaml:"podSelector"`
	}
}

// admits evaluates a rule of a policy in the namespace inference, as Kubernetes specifies it.
func (r ingressRule) admits(namespace string, pod labelSet, port int) bool {
	if r.Ports != nil && !slices.Contains(r.Ports, struct{ Port int }{port}) {
		return false
	}
	for _, peer := range r.From {
		inNamespace := namespace == "inference"
		if peer.Namespaces != nil {
			inNamespace = peer.Namespaces.matches(labelSet{"kubernetes.io/metadata.name": namespace})
		}
		if inNamespace && peer.Pods.matches(pod) {
			return true
		}
	}
	return r.From == nil
}

func TestChartAdmitsOnlyGatewaysAndFrontends(t *testing.T) {
	testtier.System.Require(t)
	type policy struct {
		Kind string
		Spec struct {
			Pods    labelSelector `yaml:"podSelector"`
			Ingress []ingressRule
		}
	}
	rules := map[string][]ingressRule{}
	for _, p := range renderChart[policy](t, "kvcluster", "inference", monitoredValues) {
		if p.Kind == "NetworkPolicy" {
			rules[p.Spec.Pods.MatchLabels["app.kubernetes.io/component"]] = p.Spec.Ingress
		}
	}
	gateway, envoy := labelSet{"gateway.networking.k8s.io/gateway-name": "g"}, labelSet{"app.kubernetes.io/name": "envoy"}
	for _, c := range []struct {
		namespace string
		pod       labelSet
		component string
		port      int
		want      bool
	}{
		{"inference", gateway, "picker", 9002, true},
		{"envoy-gateway-system", envoy, "picker", 9002, true},
		{"inference", nil, "picker", 9002, false},
		{"tenant", gateway, "picker", 9002, false},
		{"tenant", envoy, "picker", 9002, false},
		{"monitoring", nil, "picker", 9090, true},
		{"kube-system", nil, "picker", 9003, true},
		{"inference", nil, "dynamo", 9005, true},
		{"inference", nil, "dynamo", 40000, true},
		{"tenant", nil, "dynamo", 9005, false},
		{"monitoring", nil, "dynamo", 9090, true},
	} {
		got := slices.ContainsFunc(rules[c.component], func(r ingressRule) bool { return r.admits(c.namespace, c.pod, c.port) })
		if got != c.want {
			t.Errorf("a pod %v in %s is admitted to port %d of %s: %v", c.pod, c.namespace, c.port, c.component, got)
		}
	}

	onGKE := exec.Command("../bin/helm", "template", "helm", "--api-versions", "networking.gke.io/v1/GCPBackendPolicy", "--values", "-")
	onGKE.Stdin = strings.NewReader(monitoredValues)
	if out, err := onGKE.CombinedOutput(); err == nil || !strings.Contains(string(out), "set networkPolicy.gateways") {
		t.Errorf("the chart would lock GKE's gateway out: %v: %.300s", err, out)
	}
}
