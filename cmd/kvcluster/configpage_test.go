package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"
)

var updatePage = flag.Bool("update", false, "regenerate the flag table in docs/configuration.md")

func TestConfigurationPage(t *testing.T) {
	const (
		path   = "../../docs/configuration.md"
		marker = "<!-- Generated: go test ./cmd/kvcluster -run TestConfigurationPage -update -->\n"
	)
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	prose, tables, _ := strings.Cut(string(page), marker)
	want := flagTable(kong.Must(new(serveCmd)).Model.Flags)
	if *updatePage {
		if err := os.WriteFile(path, []byte(prose+marker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(tables, want); diff != "" {
		t.Errorf("%s is outdated; rerun this test with -update:\n%s", path, diff)
	}
}

// flagTable renders the flags and their defaults, one row per group.
func flagTable(flags []*kong.Flag) string {
	var groups []string
	names := map[string][]string{}
	for _, f := range flags {
		if f.Group == nil || f.Hidden {
			continue
		}
		group, name := f.Group.Title, f.Name
		if names[group] == nil {
			groups = append(groups, group)
		}
		if f.Default != "" {
			name += "=" + f.Default
		}
		names[group] = append(names[group], "`--"+name+"`")
	}
	var out strings.Builder
	out.WriteString("\n| Group | Flags and defaults |\n| --- | --- |\n")
	for _, group := range groups {
		fmt.Fprintf(&out, "| %s | %s |\n", group, strings.Join(names[group], ", "))
	}
	return out.String()
}
