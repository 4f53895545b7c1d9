package compat

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
)

type golden struct {
	Exchanges []exchange `json:"exchanges"`
	Metrics   []string   `json:"metrics"`
}

type exchange struct {
	Request string `json:"request"`
	// Exact responses keep all values. The others keep field names, types and stableFields.
	Exact bool `json:"exact,omitempty"`
	response
}

func (c *cluster) recordGolden() (g golden) {
	record := func(exact bool, requests ...string) {
		for _, line := range requests {
			r, err := c.request(0, line)
			must(c.t, err)
			if line == "kvcluster version --json" {
				delete(r.Body.(map[string]any), "commit") // only a build in a Git clone has one
			}
			g.Exchanges = append(g.Exchanges, exchange{line, exact, r})
		}
	}
	prompt := jsonText(tokens(1, 0, 8))
	record(true,
		`POST /query {"model_name":"m","token_ids":`+prompt+`}`,
		`POST /query {"model_name":"m","lora_name":"other","token_ids":`+prompt+`}`,
		`POST /query {"model":"m","token_ids":`+prompt+`}`,
		`POST /query {"model":"m","block_size":2,"token_ids":`+prompt+`}`,
		`POST /query_by_hash {"model_name":"m","block_hashes":`+jsonText(model.LocalHashes(tokens(1, 0, 8), blockSize, "", ""))+`}`,
		"kvcluster query --json -m m -t "+prompt, "kvcluster export", "GET /peers", "GET /services", "GET /global_view")
	record(false,
		"GET /health", "GET /ready", "GET /status", "GET /workers", "GET /members", "GET /shards", "GET /dump", "POST /snapshot",
		`POST /explain {"model_name":"m","instance_id":1,"token_ids":`+prompt+`}`,
		`POST /query {"model_name":"absent","token_ids":[1,2]}`, `POST /query {}`, "DELETE /members/absent",
		"kvcluster status --json", "kvcluster workers --json", "kvcluster members --json", "kvcluster shards --json",
		"kvcluster snapshot --json", "kvcluster version --json", "kvcluster query --json --explain -i 1 -m m -t "+prompt)
	record(true, "kvcluster register --json 9 tcp://"+c.address(40)+" -m other -b 2", "kvcluster unregister --json 9 -m other")
	g.Metrics = c.metrics()
	return g
}

func (c *cluster) checkGolden(g golden) {
	for _, want := range g.Exchanges {
		expectFailoverNotes(want.Body)
		eventually(c.t, 20*time.Second, func() error {
			// Some fields depend on a node's role, which can change with each start.
			var errs []error
			for node := range c.nodes {
				got, err := c.request(node, want.Request)
				if err = errors.Join(err, want.compare(got)); err == nil {
					return nil
				}
				errs = append(errs, fmt.Errorf("node %d: %s: %w", node+1, want.Request, err))
			}
			return errors.Join(errs...)
		})
	}
	eventually(c.t, 20*time.Second, func() error { return missing(g.Metrics, c.metrics()) })
}

// expectFailoverNotes applies a correction to a recorded response: since 0.3, a completed failover
// is a note and no warning. checkWarningFields guards the fields that this removes.
func expectFailoverNotes(v any) {
	switch v := v.(type) {
	case []any:
		for _, child := range v {
			expectFailoverNotes(child)
		}
	case map[string]any:
		if w, _ := v["warnings"].([]any); len(w) == 1 && strings.HasPrefix(fmt.Sprint(w[0]), "taken over from another node") {
			v["notes"] = w
			delete(v, "warnings")
			delete(v, "warning_kinds")
		}
		for _, child := range v {
			expectFailoverNotes(child)
		}
	}
}

// checkWarningFields provokes a warning with two workers at one endpoint.
func checkWarningFields(t *testing.T, c *cluster) {
	c.start()
	for _, id := range []string{"1", "2"} {
		c.ok(0, "kvcluster register "+id+" ipc:///nonexistent/a -m m -b 2")
	}
	want := exchange{response: response{Body: c.decode([]byte(`[{"listeners":{"0":{"warnings":[""],"warning_kinds":[""]}}}]`))}}
	eventually(t, 20*time.Second, func() error { return want.compare(response{Body: c.ok(0, "GET /workers")}) })
}

var stableFields = []string{
	"instance_id", "model_name", "routing_group", "block_size", "endpoint", "replay_endpoint", "block_hash", "tokens_hash",
	"drained_by", "no_full_reports", "dynamo_publisher_id", "dynamo_recovery_path", "pull_address", "start_unix_ms", "end_unix_ms",
}

func (e exchange) compare(got response) error {
	if got.Status != e.Status {
		return fmt.Errorf("status %d, want %d", got.Status, e.Status)
	}
	return missing(facts("", e.Body, e.Exact), facts("", got.Body, e.Exact))
}

// facts flattens JSON to one line per path, so that an added field only adds lines.
func facts(path string, v any, exact bool) []string {
	out := []string{fmt.Sprintf("%s is %T", path, v)}
	switch v := v.(type) {
	case map[string]any:
		for key, child := range v {
			out = append(out, facts(path+"."+key, child, exact || slices.Contains(stableFields, key))...)
		}
		if exact && (path == ".scores" || path == ".instances") { // keyed by worker, not by field
			out = append(out, fmt.Sprintf("%s has %d entries", path, len(v)))
		}
	case []any:
		for _, child := range v {
			out = append(out, facts(path+"[]", child, exact)...)
		}
		if exact {
			out = append(out, fmt.Sprintf("%s has %d entries", path, len(v)))
		}
	default:
		if exact {
			out = append(out, fmt.Sprintf("%s = %v", path, v))
		}
	}
	return out
}

func missing(want, got []string) error {
	lost := slices.DeleteFunc(slices.Clone(want), func(s string) bool { return slices.Contains(got, s) })
	if len(lost) == 0 {
		return nil
	}
	slices.Sort(lost)
	return fmt.Errorf("no longer present:\n  %s", strings.Join(slices.Compact(lost), "\n  "))
}

var labelPattern = regexp.MustCompile(`[{,](\w+)="`)

// metrics lists the metric names, types and label names of all nodes.
func (c *cluster) metrics() []string {
	found := map[string]bool{}
	for node := range c.nodes {
		family := ""
		for line := range strings.Lines(c.ok(node, "GET /metrics").(string)) {
			if declaration, ok := strings.CutPrefix(line, "# TYPE "); ok {
				family = strings.TrimSpace(declaration)
				found[family] = true
			} else if line[0] != '#' {
				for _, m := range labelPattern.FindAllStringSubmatch(line, -1) {
					found[family+" by "+m[1]] = true
				}
			}
		}
	}
	// Runtime metrics vary with the Go version and the kernel.
	return slices.DeleteFunc(slices.Sorted(maps.Keys(found)), func(s string) bool {
		return strings.HasPrefix(s, "go_") || strings.HasPrefix(s, "process_")
	})
}

var (
	commandPattern  = regexp.MustCompile(`(?m)^  ([a-z]+(?: [a-z]+)?)  `)
	flagPattern     = regexp.MustCompile(`(?m)^ {2,6}(-\w, )?(--[][\w-]+)`)
	variablePattern = regexp.MustCompile(`\$(?:KVCLUSTER|DYN)_\w+`)
)

// flagsOf lists the flags and environment variables in the help of a command and its subcommands.
func flagsOf(t *testing.T, bin string, path ...string) (out []string) {
	help := string(command(t, slices.Concat([]string{bin}, path, []string{"--help"})...))
	names := variablePattern.FindAllString(help, -1)
	_, flags, _ := strings.Cut(help, "\nFlags:")
	for _, m := range flagPattern.FindAllStringSubmatch(flags, -1) {
		names = append(names, m[2], m[1]+m[2])
	}
	for _, name := range names {
		out = append(out, strings.TrimSpace(strings.Join(path, " ")+" "+name))
	}
	_, commands, _ := strings.Cut(help, "\nCommands")
	for _, m := range commandPattern.FindAllStringSubmatch(commands, -1) {
		if words := strings.Fields(m[1]); len(path) < 2 {
			out = append(out, flagsOf(t, bin, append(slices.Clone(path), words[len(words)-1])...)...)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func TestComparisonAllowsOnlyAddedFields(t *testing.T) {
	c := cluster{dir: "unused"}
	want := exchange{Exact: true, response: response{Body: c.decode([]byte(`{"scores":{"1":2},"list":[]}`))}}
	for body, compatible := range map[string]bool{
		`{"scores":{"1":2},"list":[],"new":1}`: true,
		`{"scores":{"1":2}}`:                   false,
		`{"scores":{"1":2},"list":null}`:       false,
		`{"scores":{"1":"2"},"list":[]}`:       false,
		`{"scores":{"1":4},"list":[]}`:         false,
		`{"scores":{"1":2,"2":2},"list":[]}`:   false,
	} {
		if err := want.compare(response{Body: c.decode([]byte(body))}); (err == nil) != compatible {
			t.Errorf("%s: %v", body, err)
		}
	}
}
