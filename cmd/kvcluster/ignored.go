package main

import (
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// foreignVariable matches variables set by the test suite, and by Kubernetes for a
// Service whose name starts with kvcluster.
var foreignVariable = regexp.MustCompile(`^KVCLUSTER_(CI$|TEST_)|_SERVICE_(HOST|PORT)|_PORT_[0-9]`)

// warnIgnored logs settings that were given but have no effect. file may be nil.
func warnIgnored(log *slog.Logger, ctx *kong.Context, c *commands, file *fileResolver) {
	if file != nil && file.moreDocuments {
		log.Warn("only the first YAML document is used; merge or remove the others", "file", file.path)
	}
	var known []string
	for _, command := range append(ctx.Model.Leaves(false), ctx.Model.Node) {
		for _, f := range command.Flags {
			known = append(known, f.Envs...)
		}
	}
	for _, v := range os.Environ() {
		name, _, _ := strings.Cut(v, "=")
		if strings.HasPrefix(name, "KVCLUSTER_") && !slices.Contains(known, name) && !foreignVariable.MatchString(name) {
			log.Warn("unknown environment variable ignored; kvcluster serve --help lists the valid names", "variable", name)
		}
	}
	if ctx.Command() != "serve" || c.Serve.Data != "" {
		return
	}
	for _, f := range ctx.Flags() {
		if isGiven(ctx, f) && f.Tag.Group == "cluster" && f.Name != "data" && f.Name != "seeds" { // --seeds is an error instead
			log.Warn("cluster flag ignored; set --data to run as a cluster member", "flag", "--"+f.Name)
		}
	}
}

// isGiven reports whether a flag is set on the command line, in the environment or in the --config file.
func isGiven(ctx *kong.Context, f *kong.Flag) bool {
	return slices.ContainsFunc(ctx.Path, func(p *kong.Path) bool { return p.Flag == f }) ||
		slices.ContainsFunc(f.Envs, func(name string) bool { return os.Getenv(name) != "" })
}
