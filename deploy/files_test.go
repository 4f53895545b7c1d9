package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// files maps a path to its content: this directory's files, go.mod and the pages that contain commands.
type files map[string]string

func load() (files, error) {
	f := files{}
	for _, name := range []string{"Dockerfile", "Dockerfile.dockerignore", "compose.yaml", "prometheus.yml", "alerts.yml", "alerts_test.yml", "grafana.json",
		"kvcluster.service", "kvcluster@.service", "node.env", "engines/vllm.json", "engines/sglang.json", "README.md", "../go.mod", "../README.md", "../docs/operating.md",
		"../docs/getting-started.md", "../docs/runbook.md", "../docs/cluster.md", "../docs/guarantees.md", "../docs/metrics.md", "../docs/engines.md",
		"../docs/pools.md", "../docs/dynamo.md", "../docs/proxy.md", "../docs/security.md"} {
		b, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		f[name] = string(b)
	}
	return f, nil
}

// problems checks the files against the binary and against each other.
func problems(f files, b *binary) (all []error) {
	for name, check := range map[string]func(files, *binary) []error{
		"Dockerfile": checkImage, "compose.yaml": checkCompose, "alerts.yml": checkAlerts, "grafana.json": checkGrafana, "../docs/metrics.md": checkMetricsPage,
		"kvcluster.service": checkUnit, "kvcluster@.service": checkTemplate, "node.env": checkEnv, "engines": checkEngines, "README.md": checkReadme,
	} {
		for _, err := range check(f, b) {
			all = append(all, fmt.Errorf("%s: %w", name, err))
		}
	}
	slices.SortFunc(all, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return all
}

// fromYAML decodes YAML and rejects keys that the target does not have.
func fromYAML(text string, to any) error {
	d := yaml.NewDecoder(strings.NewReader(text))
	d.KnownFields(true)
	return d.Decode(to)
}

func checkImage(f files, b *binary) (errs []error) {
	text := strings.ReplaceAll(f["Dockerfile"], "\\\n", " ")
	last := map[string]string{}
	for line := range strings.Lines(text) {
		if word, rest, _ := strings.Cut(strings.TrimSpace(line), " "); word != "" && !strings.HasPrefix(word, "#") {
			last[word] = rest
			if version := regexp.MustCompile(`^golang:([0-9.]+)-`).FindStringSubmatch(rest); word == "FROM" && version != nil &&
				!strings.Contains(f["../go.mod"], "\ntoolchain go"+version[1]+"\n") {
				errs = append(errs, fmt.Errorf("built with Go %s, which is not the toolchain of go.mod", version[1]))
			}
		}
	}
	if u := last["USER"]; u == "" || u == "root" || u == "0" {
		errs = append(errs, fmt.Errorf("runs as %q", u))
	}
	if last["ENV"] != "HOME="+last["VOLUME"] {
		errs = append(errs, errors.New("a generated key is lost or cannot be written, because HOME is not the volume"))
	}
	if !slices.Contains(strings.Fields(last["RUN"]), "ca-certificates") {
		errs = append(errs, errors.New("HTTPS engines cannot be verified without ca-certificates"))
	}
	var entry, args, probe []string
	_, health, _ := strings.Cut(last["HEALTHCHECK"], "CMD ")
	for text, to := range map[string]*[]string{last["ENTRYPOINT"]: &entry, last["CMD"]: &args, health: &probe} {
		if err := json.Unmarshal([]byte(text), to); err != nil {
			errs = append(errs, fmt.Errorf("%q: %w", text, err))
		}
	}
	if !slices.Equal(entry, []string{"kvcluster"}) || len(probe) == 0 || probe[0] != "kvcluster" {
		return append(errs, fmt.Errorf("entry point %q, healthcheck %q", entry, probe))
	}
	for _, line := range [][]string{args, probe[1:]} {
		if err := b.check(line); err != nil {
			errs = append(errs, err)
		}
	}
	for _, port := range []string{"8090", "7946/tcp", "7946/udp", "7947", "7948"} {
		if !slices.Contains(strings.Fields(last["EXPOSE"]), port) {
			errs = append(errs, fmt.Errorf("port %s is not exposed", port))
		}
	}
	return errs
}

func checkEnv(f files, b *binary) (errs []error) {
	set := map[string]string{}
	for line := range strings.Lines(f["node.env"]) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, value, ok := strings.Cut(line, "=")
		if _, twice := set[name]; !ok || twice {
			errs = append(errs, fmt.Errorf("line %q", line))
		}
		set[name] = value
	}
	args := strings.Fields(set["COMMAND"])
	if err := b.check(args); err != nil {
		return append(errs, fmt.Errorf("COMMAND: %w", err))
	}
	if !strings.Contains(set["KVCLUSTER_SEEDS"], ",") {
		errs = append(errs, errors.New("a node that has lost its disk founds a cluster: no seeds"))
	}
	for name := range set {
		if name != "COMMAND" && !b.commands[args[0]].variables[name] {
			errs = append(errs, fmt.Errorf("kvcluster %s reads no variable %s", args[0], name))
		}
	}
	return errs
}

func checkUnit(f files, b *binary) (errs []error) {
	section, set := "", map[string]string{}
	for line := range strings.Lines(f["kvcluster.service"]) {
		line = strings.TrimSpace(line)
		switch name, value, ok := strings.Cut(line, "="); {
		case line == "" || line[0] == '#':
		case line[0] == '[':
			section = line
		case !ok || section == "":
			errs = append(errs, fmt.Errorf("line %q", line))
		default:
			if _, twice := set[section+name]; twice {
				errs = append(errs, fmt.Errorf("%s is there twice", name))
			}
			set[section+name] = value
		}
	}
	for name, want := range map[string]string{
		"ExecStart": "/usr/local/bin/kvcluster $COMMAND", "EnvironmentFile": "/etc/kvcluster/node.env", "User": "kvcluster",
		"StateDirectory": "kvcluster", "Restart": "on-failure", "NoNewPrivileges": "yes",
		"ProtectSystem": "strict", "CapabilityBoundingSet": "",
		"Slice": "system.slice", // or the weights of the template, which has the same settings, would not count
	} {
		if got, ok := set["[Service]"+name]; !ok || got != want {
			errs = append(errs, fmt.Errorf("%s is %q, want %q", name, got, want))
		}
	}
	for _, name := range []string{"RestartPreventExitStatus", "SuccessExitStatus"} {
		if slices.Contains(strings.Fields(set["[Service]"+name]), fmt.Sprint(b.crashExitCode)) {
			errs = append(errs, fmt.Errorf("%s prevents the restart after a panic", name))
		}
	}
	if set["[Unit]StartLimitBurst"] == "" {
		errs = append(errs, errors.New("without StartLimitBurst, invalid settings are retried forever"))
	}
	for _, name := range []string{"LimitNOFILE", "OOMScoreAdjust", "SystemCallFilter", "TimeoutStopSec"} {
		if set["[Service]"+name] == "" {
			errs = append(errs, fmt.Errorf("no %s", name))
		}
	}
	for _, m := range regexp.MustCompile(`KVCLUSTER_[A-Z_]+`).FindAllString(f["kvcluster.service"], -1) {
		if !b.commands["serve"].variables[m] {
			errs = append(errs, fmt.Errorf("kvcluster serve reads no variable %s", m))
		}
	}
	return errs
}

// checkTemplate keeps the template equal to the plain unit, apart from the flags for its socket. It runs no proxy, so
// it has a stop timeout of its own, which checkStopTimeouts covers.
func checkTemplate(f files, b *binary) (errs []error) {
	const flags = " --numa-node %i --per-socket"
	settings := func(name string) string {
		return regexp.MustCompile(`(?m)^(#.*|Description=.*|TimeoutStopSec=.*|)\n`).ReplaceAllString(f[name], "")
	}
	if settings("kvcluster@.service") != strings.Replace(settings("kvcluster.service"), "$COMMAND", "$COMMAND"+flags, 1) {
		errs = append(errs, errors.New("its settings differ from those of kvcluster.service"))
	}
	if err := b.check(strings.Fields("serve" + flags)); err != nil {
		errs = append(errs, err)
	}
	return errs
}

func checkEngines(f files, _ *binary) (errs []error) {
	var vllm, sglang map[string]any
	for name, to := range map[string]*map[string]any{"engines/vllm.json": &vllm, "engines/sglang.json": &sglang} {
		if err := json.Unmarshal([]byte(f[name]), to); err != nil {
			return []error{fmt.Errorf("%s: %w", name, err)}
		}
	}
	// vLLM has one additional switch. Otherwise both engines take the same settings.
	if vllm["enable_kv_cache_events"] != true {
		errs = append(errs, fmt.Errorf("vLLM publishes nothing: %v", vllm))
	}
	delete(vllm, "enable_kv_cache_events")
	if fmt.Sprint(vllm) != fmt.Sprint(sglang) {
		errs = append(errs, fmt.Errorf("vLLM and SGLang differ: %v, %v", vllm, sglang))
	}
	for key, flag := range map[string]string{"endpoint": "tcp://", "replay_endpoint": "--replay tcp://"} {
		at, _ := vllm[key].(string)
		port, ok := strings.CutPrefix(at, "tcp://*:")
		if !ok || !regexp.MustCompile(regexp.QuoteMeta(flag)+`10\.0\.0\.7:`+port+`\b`).MatchString(f["../docs/engines.md"]) {
			errs = append(errs, fmt.Errorf("%s is %q, and docs/engines.md registers another port", key, at))
		}
	}
	for _, key := range []string{"publisher", "buffer_steps", "hwm", "max_queue_size", "topic"} {
		if _, ok := vllm[key]; !ok {
			errs = append(errs, fmt.Errorf("no %s", key))
		}
	}
	return errs
}

// checkReadme checks that the README names every file, and checks the commands in it and in the manual.
func checkReadme(f files, b *binary) (errs []error) {
	text := f["README.md"]
	for name := range f {
		if base := strings.TrimSuffix(name, ".dockerignore"); !strings.HasPrefix(name, "..") && name != "README.md" && !strings.Contains(text, "`"+base+"`") {
			errs = append(errs, fmt.Errorf("%s is not mentioned", name))
		}
	}
	for _, name := range []string{"README.md", "../docs/operating.md", "../docs/getting-started.md", "../docs/runbook.md", "../docs/engines.md", "../docs/cluster.md", "../docs/dynamo.md"} {
		for _, err := range checkCommands(f[name], b) {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	// Each of these pages alone has fewer commands than checkCommands expects.
	return append(errs, checkCommands(f["../README.md"]+f["../docs/guarantees.md"]+f["../docs/pools.md"]+f["../docs/proxy.md"]+f["../docs/security.md"], b)...)
}

// shellSuffix matches what sends a command to the background or into a pipe.
var shellSuffix = regexp.MustCompile(`( 2>\S+)? &( \w+=\$!)?$| \| .*$`)

// checkCommands checks the commands of a text, both in code blocks and inline.
func checkCommands(text string, b *binary) (errs []error) {
	lines := 0
	parts := strings.Split(text, "```")
	for i := 0; i < len(parts); i += 2 { // a sentence may begin with the product's name
		parts[i] = strings.ReplaceAll(parts[i], "\nkvcluster ", "\n")
	}
	text = strings.Join(parts, "\n")
	for _, m := range regexp.MustCompile("(?m)(?:^ *(?:[$] )?|&& )(?:bin/)?kvcluster (.*)$|`(?:bin/)?kvcluster ([^`]*)`").FindAllStringSubmatch(text, -1) {
		lines++
		words := shellWords(shellSuffix.ReplaceAllString(m[1]+m[2], ""))
		if _, ok := b.commands[m[2]]; ok {
			continue // names a command without invoking it
		}
		if err := b.check(words); err != nil {
			errs = append(errs, err)
		}
	}
	if lines < 5 {
		errs = append(errs, fmt.Errorf("only %d commands found", lines))
	}
	return append(errs, checkNames(text, b)...)
}

// checkNames checks the environment variables and COMMAND= values that a text mentions.
func checkNames(text string, b *binary) (errs []error) {
	for _, m := range regexp.MustCompile(`KVCLUSTER_[A-Z_]+`).FindAllString(text, -1) {
		if !b.commands["serve"].variables[m] && !b.commands["status"].variables[m] {
			errs = append(errs, fmt.Errorf("kvcluster serve reads no variable %s", m))
		}
	}
	for _, m := range regexp.MustCompile(`COMMAND=([^`+"`"+`\n]*)`).FindAllStringSubmatch(text, -1) {
		if err := b.check(strings.Fields(m[1])); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// shellWords splits a line as a shell does, up to a comment; quotes keep words together.
func shellWords(line string) (words []string) {
	for _, m := range regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`).FindAllString(line, -1) {
		if m[0] == '#' {
			break
		}
		words = append(words, strings.Trim(m, `'"`))
	}
	return words
}

func hostOf(address string) string {
	host, _, err := net.SplitHostPort(strings.TrimPrefix(address, "http://"))
	if err != nil {
		return address
	}
	return host
}
