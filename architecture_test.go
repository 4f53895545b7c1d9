package kvcluster_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/kvcluster/kvcluster/"

// mayImport says which directories of this module each top-level directory may use besides
// itself. Imports point one way: cmd -> router, cluster -> shard, indexer, transport.
var mayImport = map[string][]string{
	"indexer":   {},
	"shard":     {},
	"transport": {"indexer"}, // indexer/event decodes into indexer's tiers and hashes multimodal keys
	"cluster":   {"shard", "indexer", "transport"},
	"router":    {"shard", "indexer"},
	"chaos":     {"cluster", "router", "shard", "indexer", "transport"},
	"cmd":       {"cluster", "router", "shard", "indexer", "transport", "chaos"},
	"deploy":    {}, // no code, only the test of its files
}

// leaves may import nothing of the module but transport itself and what is internal to
// it, although their directory may.
var leaves = []string{"transport", "transport/zmq", "transport/zmtp", "transport/memory"}

type pkg struct {
	ImportPath   string
	GoFiles      []string
	CgoFiles     []string
	Imports      []string
	Deps         []string // direct and indirect imports
	TestImports  []string
	XTestImports []string
}

func TestImportsPointOneWay(t *testing.T) {
	for _, p := range packages(t) {
		path := strings.TrimPrefix(p.ImportPath, module)
		if path == p.ImportPath {
			continue // the root: this test
		}
		top, _, _ := strings.Cut(path, "/")
		allowed, known := mayImport[top]
		if !known {
			t.Errorf("%s: top-level folder %s is not one of the fixed ones", p.ImportPath, top)
			continue
		}
		for _, imp := range p.Imports {
			dep, ours := strings.CutPrefix(imp, module)
			if !ours {
				continue
			}
			depTop, _, _ := strings.Cut(dep, "/")
			ok := depTop == top
			for _, a := range allowed {
				ok = ok || depTop == a
			}
			for _, leaf := range leaves {
				if path == leaf && dep != "transport" && !strings.HasPrefix(dep, "transport/internal/") {
					ok = false
				}
			}
			if !ok {
				t.Errorf("%s imports %s: imports point one way (see ARCHITECTURE.md)", path, dep)
			}
		}
	}
}

// The public packages must not depend on test devices.
func TestNothingImportsChaosButCommands(t *testing.T) {
	for _, p := range packages(t) {
		path := strings.TrimPrefix(p.ImportPath, module)
		if strings.HasPrefix(path, "chaos") || strings.HasPrefix(path, "cmd") {
			continue
		}
		for _, imp := range p.Imports {
			if strings.HasPrefix(imp, module+"chaos") {
				t.Errorf("%s imports %s outside a test", path, imp)
			}
		}
	}
}

// commandGroups lists the directories of cmd/internal. Each may import only those before it.
var commandGroups = []string{"routing", "node", "bench", "suite"}

// envoyLauncher is the exception: benchmarks start Envoy with it, so it may import no group.
const envoyLauncher = module + "chaos/e2e/envoy"

func TestCommandGroupsImportOneWay(t *testing.T) {
	groupOf := func(path string) (position int, inside bool) {
		path, inside = strings.CutPrefix(path, module+"cmd/internal/")
		name, _, _ := strings.Cut(path, "/")
		return slices.Index(commandGroups, name), inside
	}
	for _, p := range packages(t) {
		from, inside := groupOf(p.ImportPath)
		if !inside {
			continue
		}
		if from < 0 {
			t.Errorf("%s is in none of the groups %v", p.ImportPath, commandGroups)
			continue
		}
		for _, imp := range p.Imports {
			to, inside := groupOf(imp)
			if !inside || imp == envoyLauncher && commandGroups[from] == "bench" {
				continue
			}
			if to > from || p.ImportPath == envoyLauncher {
				t.Errorf("%s imports %s: imports point one way (see ARCHITECTURE.md)", p.ImportPath, imp)
			}
		}
	}
}

// benchSupport lists the packages that the benchmarks share. Each may import only those before it.
var benchSupport = []string{"meter", "report", "cpuprofile", "mockfleet", "pacedfleet", "routerload", "workload", "driver", "compare"}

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

// The proxy and the picker are clients of the index. They may use router/api, router/client and
// router/tokenjson.
func TestRoutingDoesNotDependOnTheHTTPServer(t *testing.T) {
	checked := 0
	for _, p := range packages(t) {
		if !strings.HasPrefix(p.ImportPath+"/", module+"router/routing/") {
			continue
		}
		checked++
		if slices.Contains(p.Deps, module+"router") {
			t.Errorf("%s depends on package router, the index's HTTP server", p.ImportPath)
		}
	}
	if checked == 0 {
		t.Error("found no package in router/routing")
	}
}

// The stages of ingest that decide what events mean know no socket.
func TestIngestStagesKnowNoSocket(t *testing.T) {
	stages := []string{"sequence", "interpret", "heal", "write", "diagnose"}
	checked := 0
	for _, p := range packages(t) {
		if !slices.Contains(stages, strings.TrimPrefix(p.ImportPath, module+"cluster/stream/internal/")) {
			continue
		}
		checked++
		if slices.Contains(p.Deps, module+"transport") {
			t.Errorf("%s depends on package transport; pass it the facts instead", p.ImportPath)
		}
	}
	if checked != len(stages) {
		t.Errorf("found %d of the packages %v", checked, stages)
	}
}

var listPackages = sync.OnceValues(func() ([]byte, error) {
	cmd := exec.Command("go", "list", "-json=ImportPath,GoFiles,CgoFiles,Imports,Deps,TestImports,XTestImports", "./...")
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
