package main

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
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
	want := flagTables(t)
	if *updatePage {
		if err := os.WriteFile(path, []byte(prose+marker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(tables, want); diff != "" {
		t.Errorf("%s is outdated; rerun this test with -update:\n%s", path, diff)
	}
}

// flagTables renders the help of the commands that run as services. A flag that they share is listed once.
func flagTables(t *testing.T) string {
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	nodes := map[string]*kong.Node{}
	for _, command := range parser.Model.Children {
		nodes[command.Name] = command
	}
	var out strings.Builder
	table := func(heading string, rows []string) {
		fmt.Fprintf(&out, "\n%s\n\n| Flag | Default | Meaning |\n| --- | --- | --- |\n%s", heading, strings.Join(rows, ""))
	}
	table("## Flags of all commands", flagRows(parser.Model.Node, ""))

	out.WriteString("\n## Node flags\n\nThese are the flags of `serve` and `join`.\n")
	listed := 0
	for _, group := range []struct{ key, title string }{
		{"node", "Identity and workers"},
		{"http", "HTTP"},
		{"ingest", "Ingest"},
		{"index", "Index and memory"},
		{"cluster", "Cluster"},
		{"security", "Security"},
		{"dynamo", "Flags of Dynamo's standalone indexer"},
	} {
		rows := flagRows(nodes["serve"], group.key)
		table("### "+group.title, rows)
		listed += len(rows)
	}
	checkAllListed(t, nodes["serve"], listed)

	routerRows := func(name string) []string { return flagRows(nodes[name], "", "security") }
	proxy := routerRows("proxy")
	picker := routerRows("picker")
	table("## Proxy and picker flags", rowsExcept(proxy, rowsExcept(proxy, picker)))
	table("### Proxy only", rowsExcept(proxy, picker))
	table("### Picker only", rowsExcept(picker, proxy))
	table("## Query server flags\n\nThese are the flags of `dynamo`.", routerRows("dynamo"))

	ownNode := flagRows(nodes["proxy"], ownNodeGroup)
	table("## Flags of a built-in node\n\nA proxy or picker with engine URLs, and a query server, run a node of their own unless `--server` is set.", ownNode)
	for _, name := range []string{"proxy", "picker", "dynamo"} {
		if !slices.Equal(flagRows(nodes[name], ownNodeGroup), ownNode) {
			t.Errorf("the page needs another table for the built-in node of %s", name)
		}
		checkAllListed(t, nodes[name], len(routerRows(name))+len(ownNode))
	}
	return out.String()
}

func checkAllListed(t *testing.T, command *kong.Node, listed int) {
	if visible := visibleFlags(command); listed != len(visible) {
		t.Errorf("the page lists %d of the %d flags of %s; add a table for the new group", listed, len(visible), command.Name)
	}
}

func visibleFlags(command *kong.Node) []*kong.Flag {
	return slices.DeleteFunc(slices.Clone(command.Flags), func(f *kong.Flag) bool { return f.Hidden || f.Name == "help" })
}

// flagInText matches a flag in a help text, which needs backticks to keep its two dashes.
var flagInText = regexp.MustCompile(`--[a-z][a-z-]*`)

// flagRows returns a table row for each flag in the groups.
func flagRows(command *kong.Node, groups ...string) (rows []string) {
	for _, f := range visibleFlags(command) {
		if !slices.Contains(groups, f.Tag.Group) {
			continue
		}
		value := f.Default
		if value != "" {
			value = "`" + value + "`"
		}
		help := strings.NewReplacer("|", `\|`, "*", `\*`).Replace(f.Help)
		rows = append(rows, fmt.Sprintf("| `--%s` | %s | %s |\n", f.Name, value, flagInText.ReplaceAllString(help, "`$0`")))
	}
	return rows
}

func rowsExcept(rows, others []string) []string {
	return slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return slices.Contains(others, row) })
}
