package deploy

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

type compose struct {
	Name     string
	Node     any `yaml:"x-node"`
	Services map[string]service
	Networks map[string]struct {
		IPAM struct{ Config []map[string]string }
	}
	Volumes map[string]struct{}
	Secrets map[string]struct{ File string }
}

type service struct {
	Image       string
	Build       struct{ Context, Dockerfile string }
	Restart     string
	Stop        string `yaml:"stop_grace_period"`
	Command     []string
	Environment map[string]string
	Secrets     []string
	Volumes     []string
	NetworkMode string `yaml:"network_mode"`
	Ports       []string
	Networks    map[string]struct {
		Address string `yaml:"ipv4_address"`
	}
	DependsOn   map[string]struct{ Condition string } `yaml:"depends_on"`
	Healthcheck struct{ Disable bool }
	ReadOnly    bool     `yaml:"read_only"`
	CapDrop     []string `yaml:"cap_drop"`
	Security    []string `yaml:"security_opt"`
	Memory      string   `yaml:"mem_limit"`
}

func (s service) address() string { return s.Networks["kv"].Address }

// exits reports whether the service does one job and ends.
func (s service) exits() bool { return s.Restart == "" }

// awaitedCondition returns what other services can wait for, or "".
func (s service) awaitedCondition() string {
	switch {
	case s.exits():
		return "service_completed_successfully"
	case s.Healthcheck.Disable:
		return ""
	}
	return "service_healthy"
}

// value returns the argument that follows a flag.
func (s service) value(flag string) string {
	if i := slices.Index(s.Command, flag); i >= 0 && i+1 < len(s.Command) {
		return s.Command[i+1]
	}
	return ""
}

func checkCompose(f files, b *binary) (errs []error) {
	var c compose
	if err := fromYAML(f["compose.yaml"], &c); err != nil {
		return []error{err}
	}
	fail := func(format string, a ...any) { errs = append(errs, fmt.Errorf(format, a...)) }
	var targets, nodes []string
	for name, s := range c.Services {
		if s.Image == "kvcluster" {
			if err := b.check(s.Command); err != nil {
				fail("%s: %w", name, err)
				continue
			}
			for v := range s.Environment {
				if !b.commands[s.Command[0]].variables[v] {
					fail("%s: kvcluster %s reads no variable %s", name, s.Command[0], v)
				}
			}
			if !s.ReadOnly || !slices.Contains(s.CapDrop, "ALL") {
				fail("%s: may write or keeps capabilities", name)
			}
		}
		for on, how := range s.DependsOn {
			if o, ok := c.Services[on]; !ok || how.Condition != o.awaitedCondition() {
				fail("%s: waits for %s to be %s", name, on, how.Condition)
			}
		}
		for _, v := range s.Volumes {
			from, _, _ := strings.Cut(v, ":")
			if _, ok := c.Volumes[from]; !ok && f[strings.TrimPrefix(from, "./")] == "" {
				fail("%s: no volume or file %s", name, from)
			}
		}
		for _, v := range s.Secrets {
			if c.Secrets[v].File == "" || s.Environment["KVCLUSTER_KEY_FILE"] != "/run/secrets/"+v {
				fail("%s: secret %s", name, v)
			}
			if s.value("--name") == "" && s.NetworkMode != "none" {
				fail("%s: is no node, and has both the key and a network", name)
			}
			if directory := path.Dir(c.Secrets[v].File); !strings.Contains(f["README.md"], "install -d -m 0700 deploy/"+directory+" ") {
				fail("%s: the README does not make the key's directory %s private", name, directory)
			}
		}
		for _, p := range s.Ports {
			if !strings.HasPrefix(p, "127.0.0.1:") {
				fail("%s: port %s is open to everybody", name, p)
			}
		}
		switch {
		case s.Image != "kvcluster":
		case s.Command[0] == "serve":
			if s.value("--name") != name || s.value("--host") != s.address() {
				fail("%s: named %s, at %s, its address is %s", name, s.value("--name"), s.value("--host"), s.address())
			}
			_, port, _ := strings.Cut(s.Environment["KVCLUSTER_LISTEN"], ":")
			targets, nodes = append(targets, s.address()+":"+port), append(nodes, s.address())
		case s.Command[0] == "mock":
			if s.value("--bind-host") != s.address() {
				fail("%s: publishes at %s, its address is %s", name, s.value("--bind-host"), s.address())
			}
		}
	}
	slices.Sort(nodes)
	if len(nodes) != 3 {
		return append(errs, fmt.Errorf("%d nodes", len(nodes)))
	}
	for name, s := range c.Services {
		if seeds := s.Environment["KVCLUSTER_SEEDS"]; slices.Contains(nodes, s.address()) && seeds != strings.Join(nodes, ",") {
			fail("%s has the seeds %q, nodes are at %v", name, seeds, nodes)
		}
		if to := s.value("--register"); to != "" && !slices.Contains(targets, strings.TrimPrefix(to, "http://")) {
			fail("%s registers at %s (%s), nodes are %v", name, to, hostOf(to), targets)
		}
	}
	return append(errs, checkScrape(f, targets)...)
}

func checkScrape(f files, nodes []string) []error {
	var p struct {
		Global map[string]string
		Rules  []string `yaml:"rule_files"`
		Scrape []struct {
			Job    string                       `yaml:"job_name"`
			Static []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	if err := fromYAML(f["prometheus.yml"], &p); err != nil {
		return []error{fmt.Errorf("prometheus.yml: %w", err)}
	}
	if len(p.Scrape) != 2 || len(p.Scrape[0].Static) != 1 || !slices.Equal(p.Rules, []string{"alerts.yml"}) {
		return []error{fmt.Errorf("prometheus.yml: %+v", p)}
	}
	slices.Sort(nodes)
	if got := slices.Sorted(slices.Values(p.Scrape[0].Static[0].Targets)); !slices.Equal(got, nodes) {
		return []error{fmt.Errorf("prometheus.yml scrapes %v, nodes are %v", got, nodes)}
	}
	if job := `job="` + p.Scrape[0].Job + `"`; !strings.Contains(f["alerts.yml"], job) {
		return []error{fmt.Errorf("alerts.yml does not know %s", job)}
	}
	return nil
}

var (
	selector   = regexp.MustCompile(`\b((?:kvcluster|dynamo)_[a-z0-9_]+)(?:\{([^}]*)\})?`)
	mentioning = regexp.MustCompile(`kvcluster ([a-z]+)|--([a-z-]+)`)
)

// frontendMetric is exported by Dynamo's frontend. TestRealFrontendErrorsPage checks its rule against that.
const frontendMetric = "dynamo_frontend_requests_total"

func checkAlerts(f files, b *binary) (errs []error) {
	var a ruleFile
	if err := fromYAML(f["alerts.yml"], &a); err != nil {
		return []error{err}
	}
	pages, warnings, _ := strings.Cut(f["../docs/runbook.md"], "\n## Warnings")
	runbook := map[string]string{"page": pages, "warn": warnings}
	seen := map[string]bool{}
	for _, g := range a.Groups {
		for _, r := range g.Rules {
			fail := func(format string, a ...any) { errs = append(errs, fmt.Errorf(r.Alert+": "+format, a...)) }
			if r.Alert == "" || seen[r.Alert] || r.Expr == "" || r.Annotations["summary"] == "" {
				fail("without a name of its own, expression or summary")
			}
			seen[r.Alert] = true
			if s := r.Labels["severity"]; s != "page" && s != "warn" {
				fail("severity %q", s)
			}
			for _, m := range selector.FindAllStringSubmatch(r.Expr, -1) {
				if m[1] != frontendMetric && !b.hasSample(m[1], strings.Join(requiredLabels(m[2]), ",")) {
					fail("nothing exports %s", m[0])
				}
			}
			owner := "serve" // of the flags that the annotations name
			if strings.Contains(r.Expr, "kvcluster_proxy_") {
				owner = "proxy"
			}
			if strings.Contains(r.Expr, "kvcluster_dynamo_") {
				owner = "dynamo"
			}
			linked := strings.HasSuffix(r.Annotations["runbook_url"], "/docs/runbook.md#"+strings.ToLower(r.Alert))
			if !linked || !strings.Contains(runbook[r.Labels["severity"]], "\n### "+r.Alert+"\n") {
				fail("needs a runbook_url, and an entry among those of its severity in docs/runbook.md")
			}
			for _, text := range r.Annotations {
				for _, m := range mentioning.FindAllStringSubmatch(text, -1) {
					if _, ok := b.commands[m[1]]; m[1] != "" && !ok {
						fail("kvcluster has no command %q", m[1])
					}
					if _, ok := b.commands[owner].flags[m[2]]; m[2] != "" && !ok {
						fail("kvcluster %s has no flag --%s", owner, m[2])
					}
				}
			}
		}
	}
	if entries := strings.Count(pages+warnings, "\n### "); len(seen) < 10 || entries != len(seen) {
		errs = append(errs, fmt.Errorf("%d alerts and %d runbook entries", len(seen), entries))
	}
	return errs
}

// hasSample reports whether a node or a proxy exports a metric with such labels.
func (b *binary) hasSample(name, labels string) bool {
	return slices.ContainsFunc(b.samples, func(s string) bool {
		metric, _, _ := strings.Cut(s, "{")
		if metric != name {
			return false
		}
		for want := range strings.SplitSeq(labels, ",") {
			if !strings.Contains(s, want) {
				return false
			}
		}
		return true
	})
}
