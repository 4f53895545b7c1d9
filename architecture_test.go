package kvcluster_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/kvcluster/kvcluster/"

// layers are the top-level directories. Each may import only itself and those after it.
var layers = []string{"cmd", "chaos", "cluster", "router", "transport", "indexer", "shard"}

// socketPackages know nothing of the index or of event formats.
var socketPackages = []string{"transport", "transport/zmq", "transport/zmtp"}

// shippedChaos are the packages of chaos that cmd may import, for demo, mock, replay, bench load and bench goodput.
var shippedChaos = []string{
	"chaos/demo", "chaos/rig", "chaos/mock/mockengine", "chaos/mock/trace", "chaos/mock/recording",
	"chaos/bench", "chaos/bench/driver", "chaos/bench/loadbench", "chaos/bench/goodput", "chaos/bench/mockfleet",
}

type pkg struct {
	ImportPath string
	GoFiles    []string
	CgoFiles   []string
	Imports    []string
}

// ownImports yields the directories of each import within this module, without those of tests.
func ownImports(t *testing.T) iter.Seq2[string, string] {
	return func(yield func(from, to string) bool) {
		for _, p := range packages(t) {
			for _, imported := range p.Imports {
				to, ours := strings.CutPrefix(imported, module)
				if ours && !yield(strings.TrimPrefix(p.ImportPath, module), to) {
					return
				}
			}
		}
	}
}

// within reports whether a directory is one of the trees, or lies in one.
func within(dir string, trees ...string) bool {
	return slices.ContainsFunc(trees, func(tree string) bool { return strings.HasPrefix(dir+"/", tree+"/") })
}

func layerOf(dir string) int {
	return slices.IndexFunc(layers, func(layer string) bool { return within(dir, layer) })
}

func TestTopLevelDirectoriesAreFixed(t *testing.T) {
	for _, p := range packages(t) {
		if dir, inside := strings.CutPrefix(p.ImportPath, module); inside && dir != "deploy" && layerOf(dir) < 0 {
			t.Errorf("%s is in none of %v", dir, layers)
		}
	}
}

func TestImportsPointOneWay(t *testing.T) {
	for from, to := range ownImports(t) {
		if rule := brokenImportRule(from, to); rule != "" {
			t.Errorf("%s imports %s, but %s (see ARCHITECTURE.md)", from, to, rule)
		}
	}
}

func brokenImportRule(from, to string) string {
	switch {
	case layerOf(to) < layerOf(from):
		return "imports run only in the order " + strings.Join(layers, ", ")
	case within(from, "cluster") && !within(from, "cluster/node") && within(to, "router"):
		return "in cluster, only node imports router"
	case within(to, "router/server") && !within(from, "router/server", "cluster/node", "chaos", "cmd"):
		return "routers are clients of the index"
	case strings.HasSuffix(to, "test") && !strings.HasSuffix(from, "test") && !within(from, "chaos"):
		return "only tests and chaos import contracts and fakes"
	case within(from, "cmd") && within(to, "chaos") && !slices.Contains(shippedChaos, to):
		return "the command links only the mocks and benchmarks that users run"
	case slices.Contains(socketPackages, from) && to != "transport" && !within(to, "transport/internal", "transport/rawconn"):
		return "sockets carry only bytes"
	}
	return ""
}

func TestWrongImportsAreRecognized(t *testing.T) {
	for _, wrong := range [][2]string{
		{"indexer/tree", "transport"},
		{"cluster/member", "router/api"},
		{"router/proxy", "router/server"},
		{"cmd/kvcluster", "indexer/indextest"},
		{"transport/zmq", "indexer/event"},
		{"cmd/kvcluster", "chaos/bench/indexbench"},
	} {
		if brokenImportRule(wrong[0], wrong[1]) == "" {
			t.Errorf("%s may import %s", wrong[0], wrong[1])
		}
	}
}

// benchSupport lists the packages that the benchmarks share. Each may import only those before it.
var benchSupport = []string{"meter", "report", "mockfleet", "pacedfleet", "workload", "driver", "compare"}

func TestBenchSupportImportsOneWay(t *testing.T) {
	const bench = module + "chaos/bench/"
	for _, p := range packages(t) {
		from := slices.Index(benchSupport, strings.TrimPrefix(p.ImportPath, bench))
		for _, imp := range p.Imports {
			if name, inside := strings.CutPrefix(imp, bench); from >= 0 && inside && !slices.Contains(benchSupport[:from], name) {
				t.Errorf("%s imports %s: imports point one way (see chaos/bench/doc.go)", p.ImportPath, imp)
			}
		}
	}
}

var listPackages = sync.OnceValues(func() ([]byte, error) {
	cmd := exec.Command("go", "list", "-json=ImportPath,GoFiles,CgoFiles,Imports", "./...")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w\n%s", err, stderr.String())
	}
	return out, nil
})

func packages(t *testing.T) []pkg {
	t.Helper()
	out, err := listPackages()
	if err != nil {
		t.Fatal(err)
	}
	var pkgs []pkg
	dec := json.NewDecoder(strings.NewReader(string(out)))
	for {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		pkgs = append(pkgs, p)
	}
	if len(pkgs) < 5 {
		t.Fatalf("go list found %d packages", len(pkgs))
	}
	return pkgs
}
