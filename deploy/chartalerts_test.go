package deploy

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

type ruleFile struct{ Groups []ruleGroup }

type ruleGroup struct {
	Name  string
	Rules []alertRule
}

type alertRule struct {
	Alert, Expr         string
	For                 string `yaml:",omitempty"`
	Labels, Annotations map[string]string
}

// ruleTests is a file for promtool test rules.
type ruleTests struct {
	RuleFiles          []string   `yaml:"rule_files"`
	EvaluationInterval string     `yaml:"evaluation_interval"`
	Tests              []ruleTest `yaml:"tests"`
}

type ruleTest struct {
	Name     string
	Interval string
	Input    []inputSeries `yaml:"input_series"`
	Checks   []exprCheck   `yaml:"promql_expr_test"`
}

type inputSeries struct{ Series, Values string }

type exprCheck struct {
	Expr string
	At   string           `yaml:"eval_time"`
	Want []expectedSample `yaml:"exp_samples"`
}

type expectedSample struct {
	Labels string
	Value  float64
}

// writeYAML returns the path of a new temporary file.
func writeYAML(t *testing.T, content any) string {
	text, err := yaml.Marshal(content)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "file.yml")
	if err := os.WriteFile(file, text, 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

func runRuleTests(t *testing.T, files ...string) {
	t.Helper()
	if out, err := exec.Command("../bin/promtool", append([]string{"test", "rules"}, files...)...).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

func provide(t *testing.T, tool string) {
	if out, err := exec.Command("./" + tool + ".sh").CombinedOutput(); err != nil {
		t.Fatalf("cannot install %s; put it on PATH: %v\n%s", tool, err, out)
	}
}

// installReleases puts three releases under one Prometheus. The first shares its namespace with one neighbor, and
// its name with the other.
func installReleases(t *testing.T) (own release, neighbors []release) {
	provide(t, "promtool")
	provide(t, "helm")
	return installChart(t, "kvcluster", "prod"), []release{installChart(t, "second", "prod"), installChart(t, "kvcluster", "staging")}
}

// TestAlertsUnderTheChart repeats the cases of alerts_test.yml with the chart's labels. Every alert must fire by the
// same time, only for the release that has the fault, and with the namespace by which an AlertmanagerConfig routes it.
func TestAlertsUnderTheChart(t *testing.T) {
	testtier.System.Require(t)
	own, neighbors := installReleases(t)
	f, err := load()
	if err != nil {
		t.Fatal(err)
	}
	var plain ruleTests
	var rules ruleFile
	if err := errors.Join(fromYAML(f["alerts_test.yml"], &plain), fromYAML(f["alerts.yml"], &rules)); err != nil {
		t.Fatal(err)
	}
	var files []string
	fired := map[string]bool{}
	for _, test := range plain.Tests {
		moved, ok := test.movedTo(own, neighbors)
		if !ok {
			continue
		}
		files = append(files, writeYAML(t, ruleTests{
			RuleFiles:          []string{writeYAML(t, rules.readBy(test))},
			EvaluationInterval: plain.EvaluationInterval,
			Tests:              []ruleTest{moved},
		}))
		for _, check := range test.Checks {
			for _, sample := range check.Want {
				_, labels := parseSeries(sample.Labels)
				fired[labels["alertname"]] = true
			}
		}
	}
	for _, group := range rules.Groups {
		for _, rule := range group.Rules {
			if !fired[rule.Alert] && !strings.Contains(rule.Expr, frontendMetric) { // the chart has no frontend
				t.Errorf("alerts_test.yml needs a case in which %s fires for the job kvcluster or routers", rule.Alert)
			}
		}
	}
	runRuleTests(t, files...)
}

// readBy returns only the rules that a test's expressions can select, which saves promtool most of its time.
func (r ruleFile) readBy(test ruleTest) ruleFile {
	read := ruleGroup{Name: "read"}
	for _, group := range r.Groups {
		for _, rule := range group.Rules {
			selects := func(check exprCheck) bool {
				_, matchers := parseSeries(check.Expr)
				return cmp.Or(matchers["alertname"], rule.Alert) == rule.Alert
			}
			if slices.ContainsFunc(test.Checks, selects) {
				read.Rules = append(read.Rules, rule)
			}
		}
	}
	return ruleFile{[]ruleGroup{read}}
}

// inChart reports whether a series of alerts_test.yml belongs to the cluster that the chart would install.
func inChart(labels labelSet) bool { return labels["job"] == "kvcluster" || labels["job"] == "routers" }

// movedTo returns the test as it would run on a release with healthy neighbors. It returns false if the test
// expects an alert for another job, or has no targets.
func (test ruleTest) movedTo(own release, neighbors []release) (ruleTest, bool) {
	moved := ruleTest{Name: test.Name, Interval: test.Interval}
	var components []string
	for _, in := range test.Input {
		name, labels := parseSeries(in.Series)
		if !inChart(labels) {
			continue
		}
		pod := labels["instance"]
		delete(labels, "instance")
		delete(labels, "job")
		exported := name + labels.String()
		components = exporters(name)
		for _, component := range components {
			moved.Input = append(moved.Input, inputSeries{own[component].stored(pod, exported), in.Values})
			for _, neighbor := range neighbors {
				moved.Input = append(moved.Input, inputSeries{neighbor[component].stored(pod, exported), withoutFault(in.Values)})
			}
		}
	}
	for _, check := range test.Checks {
		routed := exprCheck{Expr: "group by (namespace, service) (" + check.Expr + ")", At: check.At}
		if len(check.Want) > 0 {
			if _, labels := parseSeries(check.Want[0].Labels); !inChart(labels) {
				return moved, false
			}
			for _, component := range components {
				target := own[component].labels
				routed.Want = append(routed.Want, expectedSample{labelSet{"namespace": target["namespace"], "service": target["service"]}.String(), 1})
			}
		}
		moved.Checks = append(moved.Checks, routed)
	}
	return moved, len(moved.Input) > 0
}

var firstValues = regexp.MustCompile(`^([\d.]+|_)(\+[\d.]+)?`)

// withoutFault continues the first values of a series, which precede its fault. Counters begin higher, as in an
// older cluster.
func withoutFault(values string) string {
	m := firstValues.FindStringSubmatch(values)
	if m[2] != "" {
		return "1000000" + m[2] + "x90"
	}
	return m[1] + "x90"
}

// checkPageBeforeGrace checks the one page whose remedy expires. After --grace, partitions without a live replica
// start empty on other nodes.
func checkPageBeforeGrace(t *testing.T, f files, b *binary, own release) {
	const evaluation = 30 * time.Second // the operator's default, and the longest that the rules allow
	duration := func(text, pattern string) time.Duration {
		m := regexp.MustCompile(pattern).FindStringSubmatch(text)
		if m == nil {
			t.Fatalf("nothing matches %s", pattern)
		}
		d, err := time.ParseDuration(cmp.Or(m[1], "0s"))
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	pending := duration(f["alerts.yml"], `(?s)alert: KVClusterPartitionsUnowned\n.*?expr: [^\n]*\n(?: *for: (\w+))?`)
	latest := own["node"].endpoint.Interval + evaluation + (pending + evaluation - 1).Truncate(evaluation)
	if grace := duration(b.help(t, "serve"), `--grace=(\w+)`); latest >= grace {
		t.Errorf("KVClusterPartitionsUnowned can take %v, and --grace is %v", latest, grace)
	}
}
