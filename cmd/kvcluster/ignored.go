package main

import (
	"log/slog"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"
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
