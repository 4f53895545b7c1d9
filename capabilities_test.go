package kvcluster_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// checkedTrees hold the code that calls only complete interfaces.
var checkedTrees = []string{"cluster/", "router/", "transport/"}

// foreignConcreteTypes are the types of other modules that code may assert, besides pointers.
var foreignConcreteTypes = []string{"time.Time", "raft.LeaderObservation", "hclog.Format", "http.HandlerFunc", "json.RawMessage"}

// adaptingCalls are the functions that ask a value for optional methods.
var adaptingCalls = []string{"adapt.Or", "indexer.Capture", "indexer.InheritsSets", "indexer.Occupied"}

// An assertion to an interface lets a wrapper or a fake select a fallback, so tests would skip the production path.
// Add the method to the complete interface instead, and a substitute to its adapter.
func TestOnlyAdaptersAskForOptionalMethods(t *testing.T) {
	set := token.NewFileSet()
	files := parseSources(t, set, "cluster", "indexer", "router", "shard", "transport")
	concrete := concreteTypes(files)
	inAdapters := 0
	for path, file := range files {
		if !slices.ContainsFunc(checkedTrees, func(tree string) bool { return strings.HasPrefix(path, tree) }) {
			continue
		}
		for _, x := range capabilityChecks(file, concrete) {
			if filepath.Base(path) == "adapt.go" || file.Name.Name == "adapt" {
				inAdapters++
				continue
			}
			t.Errorf("%s: %s asks for optional methods; see package cluster/internal/adapt", set.Position(x.Pos()), types.ExprString(x))
		}
	}
	if inAdapters == 0 {
		t.Error("the check does not find the adapters' own assertions")
	}
}

func TestCapabilityChecksAreRecognized(t *testing.T) {
	for statement, want := range map[string]int{
		"_ = v.(interface{ Flush() })":               1,
		"_ = v.(flusher)":                            1,
		"_ = v.(io.Closer)":                          1,
		"switch v.(type) { case flusher, *record: }": 1,
		"_ = adapt.Or[flusher](v, nil)":              1,
		"_ = v.(record)":                             0,
		"_ = v.(string)":                             0,
	} {
		source := "package p; type flusher interface{ Flush() }; type record struct{}; func f(v any) {" + statement + "}"
		file, err := parser.ParseFile(token.NewFileSet(), "", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := capabilityChecks(file, concreteTypes(map[string]*ast.File{"": file})); len(got) != want {
			t.Errorf("%s: found %d, want %d", statement, len(got), want)
		}
	}
}

// parseSources parses the files below some directories, without tests, and returns them by path.
func parseSources(t *testing.T, set *token.FileSet, dirs ...string) map[string]*ast.File {
	files := map[string]*ast.File{}
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err == nil && strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
				files[filepath.ToSlash(path)], err = parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return files
}

// concreteTypes returns the qualified names of the types that are certainly no interfaces.
func concreteTypes(files map[string]*ast.File) []string {
	names := slices.Clone(foreignConcreteTypes)
	for _, file := range files {
		for n := range ast.Preorder(file) {
			if spec, ok := n.(*ast.TypeSpec); ok && !mayBeInterface(spec.Type, file, nil) {
				names = append(names, file.Name.Name+"."+spec.Name.Name)
			}
		}
	}
	return names
}

func mayBeInterface(typ ast.Expr, file *ast.File, concrete []string) bool {
	switch x := ast.Unparen(typ).(type) {
	case *ast.InterfaceType, *ast.IndexExpr, *ast.IndexListExpr:
		return true
	case *ast.Ident:
		return types.Universe.Lookup(x.Name) == nil && !slices.Contains(concrete, file.Name.Name+"."+x.Name)
	case *ast.SelectorExpr:
		return !slices.Contains(concrete, types.ExprString(x))
	}
	return false
}

func capabilityChecks(file *ast.File, concrete []string) (found []ast.Expr) {
	var asserted []ast.Expr
	for n := range ast.Preorder(file) {
		switch x := n.(type) {
		case *ast.TypeAssertExpr:
			asserted = append(asserted, x.Type)
		case *ast.TypeSwitchStmt:
			for _, clause := range x.Body.List {
				asserted = append(asserted, clause.(*ast.CaseClause).List...)
			}
		case *ast.SelectorExpr:
			if slices.Contains(adaptingCalls, types.ExprString(x)) {
				found = append(found, x)
			}
		}
	}
	for _, typ := range asserted {
		if mayBeInterface(typ, file, concrete) {
			found = append(found, typ)
		}
	}
	return found
}
