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

var updatePage = flag.Bool("update", false, "regenerate the flag tables in docs/configuration.md")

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
	want := flagTables(kong.Must(new(serveCmd)).Model.Flags)
	if *updatePage {
		if err := os.WriteFile(path, []byte(prose+marker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(tables, want); diff != "" {
		t.Errorf("%s is outdated; rerun this test with -update:\n%s", path, diff)
	}
}

// flagTables renders one Markdown table per flag group.
func flagTables(flags []*kong.Flag) string {
	var groups []string
	rows := map[string]string{}
	for _, f := range flags {
		if f.Group == nil || f.Hidden {
			continue
		}
		group := f.Group.Title
		if rows[group] == "" {
			groups = append(groups, group)
		}
		value := ""
		if f.Default != "" {
			value = "`" + f.Default + "`"
		}
		rows[group] += fmt.Sprintf("| `--%s` | %s | %s |\n", f.Name, value, strings.ReplaceAll(f.Help, "|", `\|`))
	}
	var out strings.Builder
	for _, group := range groups {
		fmt.Fprintf(&out, "\n### %s\n\n| Flag | Default | Description |\n| --- | --- | --- |\n%s", group, rows[group])
	}
	return out.String()
}
