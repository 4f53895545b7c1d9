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
	"testing"
)

// positions has the files of all typed packages.
var positions = token.NewFileSet()

// typedPackage is the syntax of a package without its tests, and the types in it.
type typedPackage struct {
	files []*ast.File
	info  *types.Info
}

// importerFor reads the compiler's export data of the packages that match a pattern, and of their dependencies.
func importerFor(t *testing.T, pattern string) types.Importer {
	out, err := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", pattern).Output()
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		files[path] = file
	}
	return importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
}

var typedProduct []typedPackage

// typedPackages checks the packages of the product, without chaos, contracts and fakes. Parallel tests must not call it.
func typedPackages(t *testing.T) []typedPackage {
	if typedProduct != nil {
		return typedProduct
	}
	var typed []typedPackage
	imports := importerFor(t, "./cmd/kvcluster")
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
		typed = append(typed, typeCheck(t, imports, p.ImportPath, sources))
	}
	typedProduct = typed
	return typed
}

// typeCheck reads each source from its file if it is nil.
func typeCheck(t *testing.T, imports types.Importer, path string, sources map[string]any) typedPackage {
	t.Helper()
	p := typedPackage{info: &types.Info{
		Types:     map[ast.Expr]types.TypeAndValue{},
		Defs:      map[*ast.Ident]types.Object{},
		Uses:      map[*ast.Ident]types.Object{},
		Instances: map[*ast.Ident]types.Instance{},
	}}
	for name, source := range sources {
		file, err := parser.ParseFile(positions, name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		p.files = append(p.files, file)
	}
	config := types.Config{Importer: imports, FakeImportC: true}
	if _, err := config.Check(path, positions, p.files, p.info); err != nil {
		t.Fatal(err)
	}
	return p
}
