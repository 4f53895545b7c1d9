package deploy

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

type scaledObject struct {
	Kind string
	Spec struct {
		Target   struct{ Name string } `yaml:"scaleTargetRef"`
		MinPods  int                   `yaml:"minReplicaCount"`
		MaxPods  int                   `yaml:"maxReplicaCount"`
		Triggers []struct{ Metadata map[string]string }
	}
}

// TestChartScalesEnginesOnTheirModelsRequests evaluates the rendered query on the series of the chart's routers.
func TestChartScalesEnginesOnTheirModelsRequests(t *testing.T) {
	testtier.System.Require(t)
	own, neighbors := installReleases(t)
	objects := renderChart[scaledObject](t, "kvcluster", "prod", monitoredValues+`
autoscaling:
  prometheus: http://prometheus:9090
  engines:
    - {deployment: vllm, model: org/m, requestsPerPod: 24, maxPods: 8}
    - {deployment: small, model: idle, requestsPerPod: 64, minPods: 2, maxPods: 4}
`)
	objects = slices.DeleteFunc(objects, func(o scaledObject) bool { return o.Kind != "ScaledObject" })
	if len(objects) != 2 {
		t.Fatalf("%d ScaledObjects, want 2", len(objects))
	}
	busy := objects[0].Spec
	if busy.Target.Name != "vllm" || busy.MinPods != 1 || busy.MaxPods != 8 || busy.Triggers[0].Metadata["threshold"] != "24" {
		t.Errorf("got %+v", busy)
	}
	scrape := func(releases ...release) (input []inputSeries) {
		for _, r := range releases {
			for series, values := range map[string]string{
				`kvcluster_proxy_ranks`: "2x5",
				`kvcluster_proxy_queue_waiting{model="org/m",priority="normal",tenant="a"}`:   "5x5",
				`kvcluster_proxy_queue_in_flight{model="org/m",priority="normal",tenant="a"}`: "10x5",
				`kvcluster_proxy_queue_waiting{model="org/m",priority="low",tenant="a"}`:      "900x5",
				`kvcluster_proxy_queue_in_flight{model="org/m",priority="low",tenant="a"}`:    "7x5",
			} {
				input = append(input, inputSeries{r["proxy"].stored("pod", series), values}, inputSeries{r["picker"].stored("pod", series), values})
			}
		}
		return input
	}
	busyQuery := busy.Triggers[0].Metadata["query"]
	idleQuery := objects[1].Spec.Triggers[0].Metadata["query"]
	runRuleTests(t, writeYAML(t, ruleTests{EvaluationInterval: "1m", Tests: []ruleTest{
		{Name: "scraped", Interval: "1m", Input: scrape(own, neighbors[0], neighbors[1]), Checks: []exprCheck{
			{Expr: busyQuery, At: "5m", Want: []expectedSample{{"{}", 30}}},
			{Expr: idleQuery, At: "5m", Want: []expectedSample{{"{}", 0}}},
		}},
		{Name: "only the neighbors are scraped", Interval: "1m", Input: scrape(neighbors...), Checks: []exprCheck{{Expr: busyQuery, At: "5m"}}},
	}}))
}

func TestChartRefusesToScaleWithoutRoutersMetrics(t *testing.T) {
	testtier.System.Require(t)
	provide(t, "helm")
	const values = "image.repository=r,image.tag=t,discovery.selector=a,autoscaling.prometheus=http://prometheus," +
		"autoscaling.engines[0].deployment=vllm,autoscaling.engines[0].model=m," +
		"autoscaling.engines[0].requestsPerPod=24,autoscaling.engines[0].maxPods=8,"
	for given, missing := range map[string]string{
		"proxy.enabled=true":          "serviceMonitor.enabled=true",
		"serviceMonitor.enabled=true": "proxy.enabled=true",
	} {
		out, err := exec.Command("../bin/helm", "template", "helm", "--set", values+given).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "set "+missing) {
			t.Errorf("with only %s: %v: %s", given, err, out)
		}
	}
}

func TestChartGivesRoutersTheirVariables(t *testing.T) {
	testtier.System.Require(t)
	provide(t, "helm")
	type variable struct{ Name, Value string }
	type workload struct {
		Spec struct {
			Template struct {
				Spec struct {
					Containers []struct {
						Name string
						Env  []variable
					}
				}
			}
		}
	}
	var containers []string
	for _, w := range renderChart[workload](t, "kvcluster", "prod", monitoredValues+`routerEnv: [{name: OTEL_TRACES_EXPORTER, value: otlp}]`) {
		for _, c := range w.Spec.Template.Spec.Containers {
			if slices.Contains(c.Env, variable{"OTEL_TRACES_EXPORTER", "otlp"}) {
				containers = append(containers, c.Name)
			}
		}
	}
	if slices.Sort(containers); !slices.Equal(containers, []string{"picker", "proxy"}) {
		t.Errorf("the variable reaches %v", containers)
	}
}
