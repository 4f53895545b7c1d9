//go:build ondemand

package dynamo

import (
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// frontendErrors returns the frontend's count of what a rule's selector matches.
func (s *site) frontendErrors(metric string, labels []string) (sum float64) {
	var page []byte
	must(s.T, connect(s.T, s.frontend).Get(s.Context(), "/metrics", nil, &page))
	for line := range strings.Lines(string(page)) {
		series, value, _ := strings.Cut(strings.TrimSpace(line), "} ")
		lacks := func(label string) bool { return !strings.Contains(series, label) }
		if strings.HasPrefix(series, metric+"{") && !slices.ContainsFunc(labels, lacks) {
			n, err := strconv.ParseFloat(value, 64)
			must(s.T, err)
			sum += n
		}
	}
	return sum
}

// The rule counts each request that fails at an indexer, and no bad one. deploy/alerts_test.yml has the step to the alert.
func TestRealFrontendErrorsPage(t *testing.T) {
	const alert = "KVClusterDynamoFrontendFails"
	rules, err := os.ReadFile("deploy/alerts.yml")
	must(t, err)
	selector := regexp.MustCompile(`(?s)alert: ` + alert + `\n.*?(dynamo_frontend_\w+)\{(.*?)\}`).FindStringSubmatch(string(rules))
	s := newSite(t, "etcd", 16)
	s.mocker("worker0", 1, "")
	ours := s.startQueryServer("ours", "")
	s.startFrontend()
	count := func() float64 { return s.frontendErrors(selector[1], strings.Split(selector[2], ", ")) }
	before := count()
	for _, request := range []object{{"model": "absent", "prompt": "w1"}, {"model": model, "prompt": "w1", "temperature": -1}} {
		if _, err := post(s.frontend+"/v1/completions", request); err == nil {
			t.Errorf("the frontend has accepted %v", request)
		}
	}
	s.checkRepeats()
	must(t, expect("errors without a fault", count(), before))

	ours.Kill() // its record stays, so the frontend is refused as by a firewall
	for _, stream := range []bool{false, true} {
		if _, err := post(s.frontend+"/v1/completions", object{"model": model, "prompt": s.prompt(1), "stream": stream}); err == nil {
			t.Error("a request has succeeded without an indexer")
		}
	}
	must(t, expect("errors", count(), before+2))
}
