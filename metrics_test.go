package kvcluster_test

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "regenerate docs/metrics.md")

// The reference is read from the source, because many metrics appear in a scrape only after their event.
// The tests of package deploy check it against real scrapes.
func TestMetricsPage(t *testing.T) {
	const (
		path   = "docs/metrics.md"
		marker = "<!-- Generated: go test . -run TestMetricsPage -update -->\n"
	)
	found := metricFinder{metrics: map[string]metricDoc{}, types: map[string]string{}}
	for _, root := range []string{"cluster", "cmd", "indexer", "router", "transport"} {
		if err := filepath.WalkDir(root, found.readFile); err != nil {
			t.Fatal(err)
		}
	}
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	prose, tables, _ := strings.Cut(string(page), marker)
	want := found.page(operatorsText(t))
	if *update {
		if err := os.WriteFile(path, []byte(prose+marker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if tables != want {
		t.Errorf("%s is outdated; run: go test . -run TestMetricsPage -update", path)
	}
}

type metricDoc struct {
	kind     string // empty for a descriptor, whose use decides it
	variable string // that holds the descriptor
	help     string
	labels   []string
}

type metricFinder struct {
	metrics map[string]metricDoc // by name
	types   map[string]string    // by descriptor variable
}

func (f metricFinder) readFile(path string, _ fs.DirEntry, err error) error {
	if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
		return err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	prefix := ""
	if filepath.Dir(path) == "router/routing" { // its registry adds the prefix
		prefix = "kvcluster_proxy_"
	}
	variable := ""
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.ValueSpec:
			variable = n.Names[0].Name
		case *ast.CallExpr:
			f.readCall(n, prefix, variable)
		}
	}
	return nil
}

var metricConstructor = regexp.MustCompile(`^New(Counter|Gauge|Histogram)`)

// readCall knows each way in which the code defines a metric. All take its name, its help and its labels, in that order.
func (f metricFinder) readCall(call *ast.CallExpr, prefix, variable string) {
	function := lastName(call.Fun)
	emitted := map[string]string{"gauge": "gauge", "counter": "counter", "seconds": "counter", "histogram": "histogram"}
	if kind := emitted[strings.ToLower(function)]; kind != "" && len(call.Args) > 0 {
		f.types[lastName(call.Args[0])] = kind
	}
	texts := stringsIn(call.Args...)
	if len(texts) < 2 {
		return
	}
	doc := metricDoc{variable: variable, help: texts[1], labels: texts[2:]}
	switch function {
	case "desc", "Desc", "NewDesc":
	case "streamDesc":
		prefix = "kvcluster_stream_"
		doc.labels = append([]string{"*rank*"}, doc.labels...)
	case "counters":
		doc.kind = "counter"
	case "Counter", "Seconds", "Gauge", "Histogram": // of metric.Sink, where the names and values of labels alternate
		doc.kind = emitted[strings.ToLower(function)]
		doc.labels = nil
		for i := 3; i < len(call.Args); i += 2 {
			doc.labels = append(doc.labels, stringsIn(call.Args[i])...)
		}
	default:
		match := metricConstructor.FindStringSubmatch(function)
		if match == nil {
			return
		}
		doc.kind = strings.ToLower(match[1])
	}
	f.metrics[prefix+texts[0]] = doc
}

func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

// stringsIn returns the string literals among the expressions, and inside their composite literals.
func stringsIn(list ...ast.Expr) (texts []string) {
	for _, e := range list {
		switch e := e.(type) {
		case *ast.BasicLit:
			if text, err := strconv.Unquote(e.Value); err == nil {
				texts = append(texts, text)
			}
		case *ast.KeyValueExpr:
			texts = append(texts, stringsIn(e.Value)...)
		case *ast.CompositeLit:
			texts = append(texts, stringsIn(e.Elts...)...)
		}
	}
	return texts
}

// metricSections are in the order of the page. A metric belongs to the last one whose pattern matches.
var metricSections = []struct{ title, pattern string }{
	{"Nodes: health and cluster", `.`},
	{"Nodes: queries", `^kvcluster_(answers|matched|partial|quer(ied|y)|reads?|served|stale)_`},
	{"Nodes: misses, from the node that measures the model", `^kvcluster_(hit_rate|miss_|prompt_tokens_)`},
	{"Nodes: ingest", `^kvcluster_(behind|degraded|event|ingest|lag|stream)_`},
	{"Nodes: index and memory", `^kvcluster_(index|lane|memory|translators)_`},
	{"Nodes: replication", `^kvcluster_(fanout|fill|forwarded|link|owner|resyncs?)_`},
	{"Nodes: names shared with Dynamo's indexer", `^dynamo_`},
	{"Proxy and picker", `^kvcluster_proxy_`},
	{"Query server for Dynamo", `^kvcluster_dynamo_`},
	{"Plugin for llm-d", `^kvcluster_llmd_`},
}

// operatorsText returns the alerts, the dashboard and the guides. A metric that none of them names is only for diagnosis.
func operatorsText(t *testing.T) string {
	guides, err := filepath.Glob("docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	guides = slices.DeleteFunc(guides, func(path string) bool { return path == "docs/metrics.md" })
	var all strings.Builder
	for _, path := range append(guides, "deploy/alerts.yml", "deploy/grafana.json") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.String()
}

// page returns the generated part of the page.
func (f metricFinder) page(operatorsText string) string {
	named := map[string]bool{}
	for _, word := range regexp.MustCompile(`\w+_\w+`).FindAllString(operatorsText, -1) {
		named[word] = true
		named["kvcluster_proxy_"+word] = true // the guides give that prefix once for a table
	}
	var forOperators, forDiagnosis []string
	for _, name := range slices.Sorted(maps.Keys(f.metrics)) {
		if named[name] || named[name+"_bucket"] || named[name+"_count"] || named[name+"_sum"] {
			forOperators = append(forOperators, name)
		} else {
			forDiagnosis = append(forDiagnosis, name)
		}
	}
	return "\n## For operators\n\nThe alerts, the dashboard and the guides use these.\n" + f.tables(forOperators) +
		"\n## For diagnosis\n\nThese help to find the cause of a problem.\n" + f.tables(forDiagnosis)
}

// tables returns one table for each section that has some of the metrics.
func (f metricFinder) tables(names []string) string {
	sectionOf := map[string]string{}
	for _, section := range metricSections {
		pattern := regexp.MustCompile(section.pattern)
		for _, name := range names {
			if pattern.MatchString(name) {
				sectionOf[name] = section.title
			}
		}
	}
	var out strings.Builder
	for _, section := range metricSections {
		own := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return sectionOf[name] != section.title })
		if len(own) > 0 {
			fmt.Fprintf(&out, "\n### %s\n\n| Metric | Type | Labels | Meaning |\n| --- | --- | --- | --- |\n", section.title)
		}
		for _, name := range own {
			doc := f.metrics[name]
			kind := cmp.Or(doc.kind, f.types[doc.variable], "gauge")
			fmt.Fprintf(&out, "| `%s` | %s | %s | %s |\n", name, kind, strings.Join(doc.labels, ", "), doc.help)
		}
	}
	return out.String()
}
