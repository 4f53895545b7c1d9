package kvcluster_test

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// typedPackage is the syntax of a package without its tests, and the types in it.
type typedPackage struct {
	files []*ast.File
	info  *types.Info
}

// exportFiles returns the compiler's export data for each package that this module builds.
var exportFiles = sync.OnceValues(func() (map[string]string, error) {
	out, err := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", "./...").Output()
	files := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		files[path] = file
	}
	return files, err
})

// typedPackages checks the packages of the product, which excludes chaos.
func typedPackages(t *testing.T, set *token.FileSet) (typed []typedPackage) {
	for _, p := range packages(t) {
		dir, inside := strings.CutPrefix(p.ImportPath, module)
		if !inside || strings.HasPrefix(dir, "chaos/") || strings.HasSuffix(dir, "test") {
			continue
		}
		sources := map[string]any{}
		for _, name := range p.GoFiles {
			sources[filepath.Join(dir, name)] = nil
		}
		for _, name := range p.CgoFiles {
			sources[filepath.Join(dir, name)] = nil
		}
		typed = append(typed, typeCheck(t, set, p.ImportPath, sources))
	}
	return typed
}

// typeCheck reads each source from its file if it is nil.
func typeCheck(t *testing.T, set *token.FileSet, path string, sources map[string]any) typedPackage {
	t.Helper()
	exports, err := exportFiles()
	if err != nil {
		t.Fatal(err)
	}
	p := typedPackage{info: &types.Info{
		Types:     map[ast.Expr]types.TypeAndValue{},
		Defs:      map[*ast.Ident]types.Object{},
		Uses:      map[*ast.Ident]types.Object{},
		Instances: map[*ast.Ident]types.Instance{},
	}}
	for name, source := range sources {
		file, err := parser.ParseFile(set, name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		p.files = append(p.files, file)
	}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	config := types.Config{Importer: importer.ForCompiler(set, "gc", openExport), FakeImportC: true}
	if _, err := config.Check(path, set, p.files, p.info); err != nil {
		t.Fatal(err)
	}
	return p
}
