package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// grafanaQueries returns the PromQL expressions of all panels.
func grafanaQueries(f files) (queries []string, err error) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	err = json.Unmarshal([]byte(f["grafana.json"]), &dashboard)
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			queries = append(queries, target.Expr)
		}
	}
	return queries, err
}

var (
	matcher   = regexp.MustCompile(`(\w+)(=|!=|=~)"[^"]*"`)
	groupedBy = regexp.MustCompile(`by \((\w+)\)`)
)

// requiredLabels returns what a sample must contain to satisfy a selector's matchers: an exact match, or else the label.
func requiredLabels(matchers string) (labels []string) {
	for _, m := range matcher.FindAllStringSubmatch(matchers, -1) {
		switch {
		case m[1] == "job" || m[1] == "instance" || m[1] == "kvcluster_release": // Prometheus adds them
		case m[2] == "=":
			labels = append(labels, m[0])
		default:
			labels = append(labels, m[1]+"=")
		}
	}
	return labels
}

// checkGrafana checks that a node or a proxy exports every metric and label that the panels use.
func checkGrafana(f files, b *binary) (errs []error) {
	queries, err := grafanaQueries(f)
	if err != nil || len(queries) < 10 {
		return []error{fmt.Errorf("%d queries, error %v", len(queries), err)}
	}
	for _, query := range queries {
		selectors := selector.FindAllStringSubmatch(query, -1)
		if len(selectors) == 0 {
			errs = append(errs, fmt.Errorf("no known metric in %s", query))
		}
		for _, m := range selectors {
			labels := requiredLabels(m[2])
			if by := groupedBy.FindStringSubmatch(query); by != nil && by[1] != "instance" { // Prometheus adds instance
				labels = append(labels, by[1]+"=")
			}
			if !b.hasSample(m[1], strings.Join(labels, ",")) {
				errs = append(errs, fmt.Errorf("nothing exports %s with labels %q", m[1], labels))
			}
		}
	}
	return errs
}

// TestPromtool checks the scrape configuration, the alert rules and the syntax of the Grafana queries.
func TestPromtool(t *testing.T) {
	testtier.System.Require(t)
	provide(t, "promtool")
	f, err := load()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(f["alerts.yml"], -1) {
		if !strings.Contains(f["alerts_test.yml"], `alertname="`+m[1]+`"`) {
			t.Errorf("alerts_test.yml does not test %s", m[1])
		}
	}
	queries, err := grafanaQueries(f)
	if err != nil {
		t.Fatal(err)
	}
	rules := "groups:\n- name: grafana\n  rules:\n"
	for i, query := range queries {
		rules += fmt.Sprintf("  - {record: query%d, expr: %q}\n", i, strings.NewReplacer("$__rate_interval", "1m", "$__range", "1h").Replace(query))
	}
	panels := filepath.Join(t.TempDir(), "grafana.yml")
	if err := os.WriteFile(panels, []byte(rules), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"check", "config", "prometheus.yml"}, {"check", "rules", panels}, {"test", "rules", "alerts_test.yml"}} {
		if out, err := exec.Command("../bin/promtool", args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %q: %v\n%s", args, err, out)
		}
	}
}
