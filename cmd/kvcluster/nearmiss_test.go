package main

import (
	"context"
	"slices"
	"strings"
	"testing"
)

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
