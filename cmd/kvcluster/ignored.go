package main

import (
	"fmt"
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// foreignVariable matches variables set by the test suite, and by Kubernetes for a
// Service whose name starts with kvcluster.
var foreignVariable = regexp.MustCompile(`^KVCLUSTER_(CI$|TEST_)|_SERVICE_(HOST|PORT)|_PORT_[0-9]`)

// warnIgnored logs settings that were given but have no effect. file may be nil.
func warnIgnored(log *slog.Logger, line *kong.Context, file *fileResolver) {
	command := line.Selected().Path()
	remedy := "kvcluster " + command + " --help lists what it reads"
	if runsOwnNode(line) {
		remedy = "use flags, and --node-flag NAME=VALUE for the node in this process"
	}
	unknown, unread := ignoredVariables(line)
	for _, name := range unknown {
		log.Warn("unknown environment variable ignored; kvcluster serve --help lists the valid names", "variable", name)
	}
	switch {
	case len(unread) == 0:
	case command == "demo" || strings.HasPrefix(command, "bench "):
		log.Warn("this command ignores the listed environment variables, but processes that it starts may inherit them", "variables", strings.Join(unread, " "))
	default:
		log.Warn("this command ignores the listed environment variables; "+remedy, "variables", strings.Join(unread, " "))
	}
	if file != nil {
		if file.moreDocuments {
			log.Warn("only the first YAML document is used; merge or remove the others", "file", file.path)
		}
		if keys := ignoredKeys(line, file); len(keys) > 0 {
			log.Warn("this command ignores configuration keys; "+remedy, "file", file.path, "keys", strings.Join(keys, " "))
		}
		if keys := emptyKeys(line, file); len(keys) > 0 {
			log.Warn("configuration keys are empty, so their defaults apply; give each a value, or write null", "file", file.path, "keys", strings.Join(keys, " "))
		}
	}
	warnIgnoredFlags(log, line, command)
}

// warnHiddenCharacters logs the settings that differ from what a reader sees, such as a name that was copied from a
// web page. It omits their values, which may be secret.
func warnHiddenCharacters(log *slog.Logger, line *kong.Context) {
	settings := slices.Clone(line.Selected().Positional)
	for _, f := range line.Flags() {
		if f.Name != "tokens" { // any white space separates them
			settings = append(settings, f.Value)
		}
	}
	for _, setting := range settings {
		var texts []string
		switch value := setting.Target.Interface().(type) {
		case string:
			texts = []string{value}
		case []string:
			texts = trimmed(value)
		case map[string]string:
			texts = slices.Collect(maps.Values(value))
		}
		for _, text := range texts {
			if r, found := catalog.HiddenCharacter(text); found {
				log.Warn("a value has an invisible character; remove it unless it is intended",
					"setting", setting.ShortSummary(), "character", fmt.Sprintf("%U", r))
				break
			}
		}
	}
}

// trimmed removes the spaces that may follow the commas of a list.
func trimmed(items []string) (out []string) {
	for _, item := range items {
		out = append(out, strings.Trim(item, " "))
	}
	return out
}

// readVariables says for each variable of any command whether the selected command reads it.
func readVariables(line *kong.Context) map[string]bool {
	read := map[string]bool{}
	for _, command := range line.Model.Leaves(false) {
		for _, f := range command.Flags {
			for _, name := range f.Envs {
				read[name] = false
			}
		}
	}
	for _, f := range line.Flags() {
		for _, name := range f.Envs {
			read[name] = true
		}
	}
	return read
}

// ignoredVariables returns the variables that no command reads, and those that only other commands read.
func ignoredVariables(line *kong.Context) (unknown, unread []string) {
	read := readVariables(line)
	for _, v := range slices.Sorted(slices.Values(os.Environ())) {
		name, _, _ := strings.Cut(v, "=")
		switch isRead, known := read[name]; {
		case isRead:
		case known:
			unread = append(unread, name)
		case strings.HasPrefix(name, "KVCLUSTER_") && !foreignVariable.MatchString(name):
			unknown = append(unknown, name)
		}
	}
	return unknown, unread
}

func ignoredKeys(line *kong.Context, file *fileResolver) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(file.values)), func(key string) bool {
		f := flagNamed(line, key)
		return f != nil && (f.Tag.Group != ownNodeGroup || runsOwnNode(line))
	})
}

// emptyKeys returns the keys of this command that lack their value, as when a template's variable was unset.
func emptyKeys(line *kong.Context, file *fileResolver) (keys []string) {
	isEmpty := func(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.Value == "" }
	for _, key := range slices.Sorted(maps.Keys(file.values)) {
		f := flagNamed(line, key)
		if f == nil {
			continue
		}
		value := file.values[key]
		if isEmpty(&value) && !isGiven(line, f) {
			keys = append(keys, key)
		}
		if value.Kind == yaml.MappingNode {
			for pair := range slices.Chunk(value.Content, 2) {
				if isEmpty(pair[1]) {
					keys = append(keys, key+"."+pair[0].Value)
				}
			}
		}
	}
	return keys
}

// flagNamed returns nil if the command has no such flag.
func flagNamed(line *kong.Context, name string) *kong.Flag {
	for _, f := range line.Flags() {
		if f.Name == name {
			return f
		}
	}
	return nil
}

// isGiven reports whether a flag is set on the command line, in the environment or in the --config file.
func isGiven(ctx *kong.Context, f *kong.Flag) bool {
	return slices.ContainsFunc(ctx.Path, func(p *kong.Path) bool { return p.Flag == f }) ||
		slices.ContainsFunc(f.Envs, func(name string) bool { return os.Getenv(name) != "" })
}

// flagRule names flags that a command accepts, but ignores under a condition.
type flagRule struct {
	flags   string // separated by spaces
	when    string // the condition, for the log
	applies func(*kong.Context) bool
}

func with(other, flags string) flagRule {
	return flagRule{flags, "with --" + other, func(line *kong.Context) bool { return hasValue(line, other) }}
}

func without(other, flags string) flagRule {
	return flagRule{flags, "without --" + other, func(line *kong.Context) bool { return !hasValue(line, other) }}
}

func hasValue(line *kong.Context, flag string) bool { return !flagNamed(line, flag).Target.IsZero() }

var (
	nodeRules = []flagRule{
		{"io-threads tenant-id", "and only accepted for compatibility", func(*kong.Context) bool { return true }},
		with("lanes", "threads"),
		without("workers", "model-name routing-group block-size"),
		without("peers", "peer-ttl peer-token-file peer-ca-file"),
		without("access-log", "trace-id-header access-log-local-time"),
	}
	routerRules = []flagRule{
		{"token-file ca-file", "for the node in this process, which --admin-token-file and --node-tls-cert-file protect", runsOwnNode},
		without("access-log", "trace-id-header access-log-local-time"),
	}

	flagRules = map[string][]flagRule{
		"serve": nodeRules, "join": nodeRules, "proxy": routerRules, "picker": routerRules,
		"query":  {without("explain", "rank")},
		"leave":  {with("no-wait", "wait")},
		"import": {with("dry-run", "server timeout token-file key-file ca-file")},
		"mock": {
			with("chat", "ranks format trace generate requests seed repeat speedup max-block-rate stay group first-instance fault"),
			without("chat", "slots"),
			with("trace", "seed"),
			without("register", "keep token-file key-file ca-file"),
		},
		"register": {{"engine-key-file", "without an engine's HTTP URL", func(line *kong.Context) bool {
			return !slices.ContainsFunc(line.Selected().Positional, func(v *kong.Value) bool { return isHTTP(v.Target.String()) })
		}}},
		"replay": {
			without("record", "batches"),
			with("record", "endpoint replay speedup rate stay settle register model block-size keep server token-file key-file ca-file"),
			without("register", "model block-size keep server token-file key-file ca-file"),
		},
		"bench goodput": {with("trace", "workloads traces")},
	}
)

// warnIgnoredFlags logs the given flags that have no effect on this command line.
func warnIgnoredFlags(log *slog.Logger, line *kong.Context, command string) {
	standalone := command == "serve" && !hasValue(line, "data")
	rules := slices.DeleteFunc(slices.Clone(flagRules[command]), func(r flagRule) bool { return !r.applies(line) })
	for _, f := range line.Flags() {
		i := slices.IndexFunc(rules, func(r flagRule) bool { return slices.Contains(strings.Fields(r.flags), f.Name) })
		switch {
		case !isGiven(line, f):
		case i >= 0:
			log.Warn("flag ignored "+rules[i].when, "flag", "--"+f.Name)
		case standalone && f.Tag.Group == "cluster" && f.Name != "data" && f.Name != "seeds": // --seeds is an error instead
			log.Warn("cluster flag ignored; set --data to run as a cluster member", "flag", "--"+f.Name)
		}
	}
}

// guards are the flags without which a command changes or exposes what its user meant to protect. A setting that
// nearly gives one is refused, where others only cause a warning.
var guards = strings.Fields(`shadow dry-run allow-frontends allow-engines key-file tls-cert-file tls-key-file node-tls-cert-file node-tls-key-file
	query-token-file report-token-file register-token-file route-token-file admin-token-file`)

// oneDashWord matches what the parser would read as short flags, or as one with its value.
var oneDashWord = regexp.MustCompile(`^-([A-Za-z][\w-]{2,})(=|$)`)

// refuseOneDash refuses a long flag with one dash. The parser would read -shadow as -s hadow.
func refuseOneDash(app *kong.Application, args []string) error {
	known := map[string]bool{}
	collectFlags(app.Node, known)
	for _, arg := range args {
		if arg == "--" {
			break
		}
		word := oneDashWord.FindStringSubmatch(arg)
		if word == nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(known)) {
			// With another first letter, such as in -gshadow, the word is a short flag and its value.
			mistyped := slices.Contains(guards, name) && word[1][0] == name[0] && resembles(word[1], name)
			if letters(word[1]) == letters(name) || mistyped {
				return fmt.Errorf("invalid flag -%s: write --%s with two dashes, or put a space between a short flag and its value", word[1], name)
			}
		}
	}
	return nil
}

// refuseIgnoredGuards refuses the variables and configuration keys that look like a guard of the command, and have no
// effect. file may be nil.
func refuseIgnoredGuards(line *kong.Context, file *fileResolver) error {
	variables := strayVariables(line)
	for _, name := range guards {
		f := flagNamed(line, name)
		if f == nil || isGiven(line, f) || f.Tag.Group == ownNodeGroup && !runsOwnNode(line) {
			continue
		}
		for _, variable := range variables {
			if resembles(variable, "kvcluster"+name) || resembles(variable, "kvcluster"+line.Selected().Name+name) {
				return fmt.Errorf("the environment variable %q has no effect: give --%s, or unset it", variable, name)
			}
		}
		if file != nil && slices.Contains(file.unreadKeys, name) {
			return fmt.Errorf("the key %s in %s has no effect: keep all keys in the file's first YAML document", name, file.path)
		}
	}
	return nil
}

// strayVariables returns the variables that are on, and that no command reads. The others may be meant for a node
// that shares the environment.
func strayVariables(line *kong.Context) (stray []string) {
	read := readVariables(line)
	for _, v := range slices.Sorted(slices.Values(os.Environ())) {
		name, value, _ := strings.Cut(v, "=")
		off := slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(value))
		if _, known := read[name]; !known && !off {
			stray = append(stray, name)
		}
	}
	return stray
}

// letters returns a name without its case and separators.
func letters(name string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(name))
}

// resembles reports whether the letters of two names differ by one typing error at most.
func resembles(a, b string) bool {
	a = letters(a)
	b = letters(b)
	for a != "" && b != "" && a[0] == b[0] {
		a = a[1:]
		b = b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a = a[:len(a)-1]
		b = b[:len(b)-1]
	}
	swapped := len(a) == 2 && b == a[1:]+a[:1]
	return len(a) <= 1 && len(b) <= 1 || swapped
}
