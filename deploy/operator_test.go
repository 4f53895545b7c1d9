package deploy

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

// This file derives scrape targets and their labels from the rendered chart, as the Prometheus Operator does.

type labelSet map[string]string

var labelPair = regexp.MustCompile(`(\w+)="([^"]*)"`)

// parseSeries splits a series such as up{job="a"}.
func parseSeries(series string) (name string, labels labelSet) {
	name, rest, _ := strings.Cut(series, "{")
	labels = labelSet{}
	for _, m := range labelPair.FindAllStringSubmatch(rest, -1) {
		labels[m[1]] = m[2]
	}
	return name, labels
}

func (l labelSet) String() string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(l)) {
		pairs = append(pairs, fmt.Sprintf("%s=%q", name, l[name]))
	}
	return "{" + strings.Join(pairs, ", ") + "}"
}

func (l labelSet) selects(other labelSet) bool {
	for name, value := range l {
		if other[name] != value {
			return false
		}
	}
	return len(l) > 0
}

// relabeling is a rule with the default action, replace.
type relabeling struct {
	Action, Regex, Replacement string
	SourceLabels               []string `yaml:"sourceLabels"`
	TargetLabel                string   `yaml:"targetLabel"`
}

func (r relabeling) apply(labels labelSet) {
	var values []string
	for _, name := range r.SourceLabels {
		values = append(values, labels[name])
	}
	source := strings.Join(values, ";")
	pattern := regexp.MustCompile("^(?:" + cmp.Or(r.Regex, "(.*)") + ")$")
	if match := pattern.FindStringSubmatchIndex(source); match != nil {
		labels[r.TargetLabel] = string(pattern.ExpandString(nil, cmp.Or(r.Replacement, "$1"), source, match))
	}
}

type monitorEndpoint struct {
	Port              string
	Interval          time.Duration
	Relabelings       []relabeling
	MetricRelabelings []relabeling `yaml:"metricRelabelings"`
}

// manifest has the fields of ServiceMonitors and Services that determine the targets.
type manifest struct {
	Kind     string
	Metadata struct {
		Name   string
		Labels labelSet
	}
	Spec struct {
		Selector  yaml.Node
		JobLabel  string `yaml:"jobLabel"`
		Endpoints []monitorEndpoint
		Ports     []struct{ Name string }
	}
}

// scrapeJob is one component of one release. All its pods get the same labels, apart from instance and pod.
type scrapeJob struct {
	labels   labelSet
	endpoint monitorEndpoint
}

// stored returns the series that Prometheus stores for one that a pod exports. It ignores honorLabels, as a
// Prometheus with overrideHonorLabels does.
func (j scrapeJob) stored(pod, series string) string {
	name, labels := parseSeries(series)
	target := maps.Clone(j.labels)
	target["instance"] = pod + "." + target["service"] + "." + target["namespace"]
	if target["service"] != "" {
		target["pod"] = pod
	}
	for label, value := range target {
		if own, ok := labels[label]; ok {
			labels["exported_"+label] = own
		}
		labels[label] = value
	}
	for _, r := range j.endpoint.MetricRelabelings {
		r.apply(labels)
	}
	return name + labels.String()
}

// release has the scrape jobs of one installation, by component.
type release map[string]scrapeJob

// exporters returns the components that export a series.
func exporters(series string) []string {
	switch {
	case strings.HasPrefix(series, "kvcluster_proxy_"):
		return []string{"proxy", "picker"}
	case strings.HasPrefix(series, "kvcluster_dynamo_"):
		return []string{"dynamo"}
	}
	return []string{"node"}
}

const monitoredValues = `
image: {repository: r, tag: t}
serviceMonitor: {enabled: true}
proxy: {enabled: true}
dynamo: {enabled: true}
inferencePool: {matchLabels: {app: engine}}
`

func renderChart[M any](t *testing.T, name, namespace, values string) (manifests []M) {
	helm := exec.Command("../bin/helm", "template", name, "helm", "--namespace", namespace, "--values", "-")
	var log strings.Builder
	helm.Stdin = strings.NewReader(values)
	helm.Stderr = &log
	out, err := helm.Output()
	if err != nil {
		t.Fatalf("helm template: %v\n%s", err, log.String())
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(out)); ; {
		var m M
		err := decoder.Decode(&m)
		if errors.Is(err, io.EOF) {
			return manifests
		}
		if err != nil {
			t.Fatal(err)
		}
		manifests = append(manifests, m)
	}
}

// installChart renders the chart with every component, and requires each to be scraped exactly once.
func installChart(t *testing.T, name, namespace string) release {
	manifests := renderChart[manifest](t, name, namespace, monitoredValues)
	jobs := release{}
	for _, monitor := range manifests {
		if monitor.Kind != "ServiceMonitor" {
			continue
		}
		var selector struct {
			MatchLabels labelSet `yaml:"matchLabels"`
		}
		if err := monitor.Spec.Selector.Decode(&selector); err != nil {
			t.Fatal(err)
		}
		for _, service := range manifests {
			if service.Kind == "Service" && selector.MatchLabels.selects(service.Metadata.Labels) {
				jobs.add(t, namespace, monitor, service)
			}
		}
	}
	if got := slices.Sorted(maps.Keys(jobs)); !slices.Equal(got, []string{"dynamo", "node", "picker", "proxy"}) {
		t.Fatalf("only %v are scraped", got)
	}
	return jobs
}

// add adds a job for each of the monitor's endpoints whose port the service has.
func (r release) add(t *testing.T, namespace string, monitor, service manifest) {
	var pods labelSet
	if err := service.Spec.Selector.Decode(&pods); err != nil {
		t.Fatal(err)
	}
	component := pods["app.kubernetes.io/component"]
	for _, endpoint := range monitor.Spec.Endpoints {
		if !slices.Contains(service.Spec.Ports, struct{ Name string }{endpoint.Port}) {
			continue
		}
		if _, twice := r[component]; twice {
			t.Fatalf("the component %s is scraped twice", component)
		}
		if slices.ContainsFunc(slices.Concat(endpoint.Relabelings, endpoint.MetricRelabelings), func(r relabeling) bool { return cmp.Or(r.Action, "replace") != "replace" }) {
			t.Fatalf("%s has a relabeling whose action this test lacks", monitor.Metadata.Name)
		}
		labels := labelSet{
			"job":       cmp.Or(service.Metadata.Labels[monitor.Spec.JobLabel], service.Metadata.Name),
			"namespace": namespace,
			"service":   service.Metadata.Name,
			"container": component,
			"endpoint":  endpoint.Port,
		}
		for _, rule := range endpoint.Relabelings {
			rule.apply(labels)
		}
		r[component] = scrapeJob{labels, endpoint}
	}
}
