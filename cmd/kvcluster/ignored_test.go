package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/router/auth"
)

func TestRouterNamesTheVariablesOfItsNode(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_ADMIN_TOKEN_FILE", "admin.token")
	t.Setenv("KVCLUSTER_TLS_KEY_FILE", "tls.key")
	// The invalid size ends the command after the warnings.
	_, _, errs := kvcluster(t, "proxy", "http://127.0.0.1:1", "--data", t.TempDir(), "--memory-limit=x")
	for _, want := range []string{"KVCLUSTER_ADMIN_TOKEN_FILE", "KVCLUSTER_TLS_KEY_FILE", "--node-flag"} {
		if !strings.Contains(errs, want) {
			t.Errorf("the log lacks %s:\n%s", want, errs)
		}
	}
}

// A router with the report role routes and appears in the status, but its token redirects nothing.
func TestEmptyConfigurationValuesAreNamed(t *testing.T) {
	cleanEnvironment(t)
	file := inputFile(t, "group:\nnode-name: ''\nlisten:\nengine-key-file: null\nnode-flag:\n  zone:\n  weight: 2\n")
	p := startRouter(t, "proxy", anyNodePort, newEngineSlot(t).URL, "--config", file)
	p.awaitLog(`keys are empty.*keys="group node-flag.zone node-name"`) // the command line has --listen
}

func TestRouterWithTheReportRole(t *testing.T) {
	cleanEnvironment(t)
	engine, token := newEngineSlot(t).start("m", 4, ""), inputFile(t, "secret-for-report\n")
	address := filepath.Join(t.TempDir(), "address")
	first := startRouter(t, "proxy", anyNodePort, engine.URL, "--config", inputFile(t, "node-flag:\n  report-token-file: "+token+"\n  address-file: "+address))
	first.awaitLog(`worker call.* route=/register .*caller=route:.* serving_url=` + engine.URL)
	node := awaitFile(t, address)
	startRouter(t, "proxy", "-s", node, "--token-file", token, "--router-name=second").awaitHit("m")
	await(t, func() string { return ok(t, "status", "--json", "-s", node) }, `"second"`)
	for _, args := range [][]string{{"register", "7", engine.URL}, {"drain", engine.id()}, {"unregister", engine.id(), "-m", "m"}} {
		if code, _, errs := kvcluster(t, append(args, "-s", node, "--token-file", token)...); code == exitOK || !strings.Contains(errs, "has the report role") {
			t.Errorf("%v: exit code %d, %s", args, code, errs)
		}
	}
}

// settingsRig parses command lines without running them.
type settingsRig struct {
	c      commands
	parser *kong.Kong
	file   fileResolver
	log    bytes.Buffer
}

func newSettingsRig(t *testing.T) *settingsRig {
	cleanEnvironment(t)
	r := &settingsRig{}
	var err error
	if r.parser, err = newParser(&r.c, kong.Resolvers(&r.file)); err != nil {
		t.Fatal(err)
	}
	return r
}

// named returns the words of the warnings for a command line.
func (r *settingsRig) named(line *kong.Context) []string {
	r.log.Reset()
	warnIgnored(newLogger(&r.log, false, false), line, &r.file)
	var words []string
	for text := range strings.Lines(r.log.String()) {
		words = append(words, strings.Fields(strings.Trim(text[strings.LastIndex(text, "=")+1:], "\"\n"))...)
	}
	return words
}

// shortestLine returns a command with its required arguments.
func shortestLine(command *kong.Node, value string) []string {
	args := strings.Fields(command.Path())
	for _, p := range command.Positional {
		if p.Required {
			args = append(args, value)
		}
	}
	for _, f := range command.Flags {
		if f.Required {
			args = append(args, "--"+f.Name, cmp.Or(f.EnumSlice()[0], value))
		}
	}
	return args
}

// Every command reads or names every variable and configuration key of every command.
func TestEverySettingIsReadOrNamed(t *testing.T) {
	r, file := newSettingsRig(t), inputFile(t, "")
	invalid := yaml.Node{Kind: yaml.SequenceNode, Content: []*yaml.Node{{Kind: yaml.SequenceNode}}}
	keys, variables := map[string]yaml.Node{}, map[string]bool{"DYN_ROUTER_MIN_INITIAL_WORKERS": true}
	lines := [][]string{{"proxy", "http://h"}, {"picker", "http://h"}}
	for _, command := range r.parser.Model.Leaves(true) {
		lines = append(lines, shortestLine(command, file))
		for _, f := range command.Flags {
			keys[f.Name], variables["KVCLUSTER_"+strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))] = invalid, true
		}
	}
	values := func(line *kong.Context) string { return fmt.Sprint(line.Selected().Target) }
	for _, args := range lines {
		r.file.values = nil
		line, err := r.parser.Parse(args)
		if err != nil || len(r.named(line)) > 0 {
			t.Fatalf("%v: %v %s", args, err, &r.log)
		}
		r.file.values = keys
		defaults, named := values(line), r.named(line)
		for name := range variables {
			t.Setenv(name, "77")
		}
		r.file.values = nil
		named = append(named, r.named(line)...)
		cleanEnvironment(t)
		for name := range variables {
			if slices.Contains(named, name) {
				continue
			}
			t.Setenv(name, "77")
			if line, err := r.parser.Parse(args); err == nil && values(line) == defaults {
				t.Errorf("%v silently ignores %s", args, name)
			}
			os.Unsetenv(name)
		}
		for key := range keys {
			if slices.Contains(named, key) || slices.Contains(args, "--"+key) {
				continue
			}
			r.file.values = map[string]yaml.Node{key: invalid}
			if _, err := r.parser.Parse(args); err == nil {
				t.Errorf("%v silently ignores the key %s", args, key)
			}
		}
		for _, rule := range flagRules[line.Selected().Path()] {
			if i := slices.IndexFunc(strings.Fields(rule.flags), func(name string) bool { return flagNamed(line, name) == nil }); i >= 0 {
				t.Errorf("%v lacks flag %d of %q", args, i, rule.flags)
			}
		}
	}
}

// otherValue returns a valid value of a flag's type that is not its default.
func otherValue(f *kong.Flag, file string) string {
	switch {
	case f.Enum != "":
		return f.EnumSlice()[1]
	case f.IsBool():
		return fmt.Sprint(f.Default != "true")
	case f.Tag.Type == "existingfile":
		return file
	case f.Target.Type().Name() == "Duration":
		return "7s"
	}
	return "7"
}

// Every flag of serve changes the node or is named, and does the same for the node in a router.
func TestEveryFlagReachesBothKindsOfNode(t *testing.T) {
	r, file := newSettingsRig(t), inputFile(t, "invalid")
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	log := newLogger(&r.log, false, false)
	parse := func(args ...string) *kong.Context {
		t.Helper()
		line, err := r.parser.Parse(args)
		if err != nil {
			t.Fatalf("%v: %v", args, err)
		}
		return line
	}
	effect := func(s *serveCmd) []any {
		cfg, err := s.securedConfig(&app{ctx: t.Context(), log: log}, "", &auth.Files{})
		generatedKey := cfg.Router.Access.Derived != nil
		cfg.Router.Access.Derived = nil // it compares by address
		cfg.Router.Access.Files = nil   // it has functions, which are never equal
		return []any{cfg, s.AddressFile, generatedKey, err != nil}
	}
	for _, data := range []string{"data=", "data=" + t.TempDir()} {
		flags := parse("serve", "--"+data).Selected().Flags
		defaults := effect(&r.c.Serve)
		for _, f := range flags {
			if f.Enum != "" && len(f.EnumSlice()) == 1 { // the parser refuses any other value
				continue
			}
			setting := f.Name + "=" + otherValue(f, file)
			named := slices.Contains(r.named(parse("serve", "--"+data, "--"+setting)), "--"+f.Name)
			want := effect(&r.c.Serve)
			if !named && reflect.DeepEqual(want, defaults) {
				t.Errorf("serve --%s silently ignores --%s", data, setting)
			}
			r.log.Reset()
			line := parse("proxy", "http://h", "--node-flag", data, "--node-flag", setting)
			s, err := r.c.Proxy.serveCommand(line, log)
			if err != nil || strings.Contains(r.log.String(), "flag=--"+f.Name) != named || !reflect.DeepEqual(effect(s), want) {
				t.Errorf("--node-flag %s differs from serve: %v %s", setting, err, &r.log)
			}
		}
	}
}

func TestSettingsThatOthersDisable(t *testing.T) {
	cleanEnvironment(t)
	file := inputFile(t, "data: /nowhere\n")
	token := inputFile(t, "secret-for-admin")
	for args, want := range map[string]string{ // each ends with a usage error, or at once
		"version -vc " + file:                              "keys=data",
		"proxy http://h -s n --drain=0s -c " + file:        "keys=data",
		"picker http://h --drain=0s --token-file " + token: "flag=--token-file",
		"query --rank 1 -t x":                              "ignored without --explain",
		"proxy http://h --node-flag zoen=a":                "--node-flag: unknown flag --zoen",
		"proxy http://h --node-flag =a":                    "expected NAME=VALUE",
		"proxy http://h --node-flag name=a --node-name b":  "conflicts with --node-name",
		"proxy http://h --node-tls-cert-file " + file:      "--node-tls-key-file",
		"proxy --node-flag zone=a":                         "only with engine URLs",
	} {
		if _, _, errs := kvcluster(t, strings.Fields(args)...); !strings.Contains(errs, want) {
			t.Errorf("%s: the output lacks %q: %s", args, want, errs)
		}
	}
}

// refusal runs a command line whose context has ended, and returns its usage error or "".
func refusal(args ...string) string {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	var errs strings.Builder
	if run(ctx, args, new(strings.Builder), &errs) != exitUsage {
		return ""
	}
	return errs.String()
}

func TestNearMissesOfGuardsAreRefused(t *testing.T) {
	twoDocuments := inputFile(t, "drain: 1s\n---\nshadow: true\n")
	one := inputFile(t, "shadow: true\n")
	for _, c := range []struct{ variable, line, want string }{
		{"", "dynamo -shadow", "write --shadow"},
		{"", "dynamo -shadow=true", "write --shadow"},
		{"", "dynamo -shaddow", "write --shadow"},
		{"", "switch --to kvcluster -dryrun", "write --dry-run"},
		{"", "unregister 7 --server 127.0.0.1:1 -model", "write --model"},
		{"KVCLUSTER_SHADOW", "dynamo", "give --shadow"},
		{"KVCLUSTER_DYNAMO_SHADOW", "dynamo", "give --shadow"},
		{"kvcluster_shadwo", "dynamo", "give --shadow"},
		{"KVCLUSTER_ALLOW_FRONTENDS", "dynamo", "give --allow-frontends"},
		{"KVCLUSTER_DRY_RUN", "switch --to kvcluster", "give --dry-run"},
		{"KVCLUSTER_DRYRUN", "import --server 127.0.0.1:1 " + one, "give --dry-run"},
		{"KVCLUSTER_ADMIN_TOKENFILE", "serve --listen 127.0.0.1:0", "give --admin-token-file"},
		{"", "dynamo --config " + twoDocuments, "the key shadow"},
		{"", "dynamo -c" + one + " --config " + twoDocuments, "more than once"},
	} {
		cleanEnvironment(t)
		t.Run(c.variable+" "+strings.Fields(c.line)[0], func(t *testing.T) {
			t.Setenv("DYN_DISCOVERY_BACKEND", "none") // so that a command that is not refused reaches no discovery
			if c.variable != "" {
				t.Setenv(c.variable, "true")
			}
			if got := refusal(strings.Fields(c.line)...); !strings.Contains(got, c.want) {
				t.Errorf("%s: got %q, want %q", c.line, got, c.want)
			}
		})
	}
}

func TestGuardsRefuseNoWorkingLine(t *testing.T) {
	r := newSettingsRig(t)
	t.Setenv("KVCLUSTER_SHADOW", "true")
	t.Setenv("KVCLUSTER_DRY_RUN", "false")
	t.Setenv("KVCLUSTER_ADMIN_TOKEN_FILE", "for-a-node")
	for _, text := range []string{"dynamo --shadow", "dynamo --shadow=false", "switch --to dynamo", "status -slocalhost", "workers -vmllama", "workers -gshadow", "workers -mshadow", "workers -mdry-run", "unregister -m m -- -shadow"} {
		args := strings.Fields(text)
		line, err := r.parser.Parse(args)
		if err == nil {
			err = refuseOneDash(r.parser.Model, args)
		}
		if err == nil {
			err = refuseIgnoredGuards(line, nil)
		}
		if err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
	known := map[string]bool{}
	collectFlags(r.parser.Model.Node, known)
	if i := slices.IndexFunc(guards, func(name string) bool { return !known[name] }); i >= 0 {
		t.Errorf("no command has the guard %s", guards[i])
	}
}
