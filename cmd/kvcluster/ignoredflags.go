package main

import (
	"log/slog"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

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
	routerRules = []flagRule{{"token-file ca-file", "for the node in this process, which --admin-token-file and --node-tls-cert-file protect", runsOwnNode}}

	flagRules = map[string][]flagRule{
		"serve": nodeRules, "join": nodeRules, "proxy": routerRules, "picker": routerRules,
		"query":  {without("explain", "rank")},
		"leave":  {with("no-wait", "wait")},
		"import": {with("dry-run", "server timeout token-file key-file ca-file")},
		"mock":   {with("trace", "seed"), without("register", "keep token-file key-file ca-file")},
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
