package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const marker = "testtier.System"

// users maps a name to the top-level declarations that mention it. It ignores scopes, which can only add tests.
type users map[string][]string

// systemTests returns the tests of a directory that use the marker, directly or through helpers in its test files.
func systemTests(dir string) (tests []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	u := users{}
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, entry.Name()), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		ast.Inspect(file, u.visit)
	}
	for _, name := range u.reaching(marker) {
		if strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Fuzz") {
			tests = append(tests, name)
		}
	}
	slices.Sort(tests)
	return tests, nil
}

func (u users) visit(n ast.Node) (descend bool) {
	switch n := n.(type) {
	case *ast.FuncDecl:
		u.add(n.Name.Name, n)
	case *ast.ValueSpec:
		for _, name := range n.Names {
			u.add(name.Name, n)
		}
	default:
		return true
	}
	return false
}

func (u users) add(user string, declaration ast.Node) {
	for n := range ast.Preorder(declaration) {
		switch n.(type) {
		case *ast.Ident, *ast.SelectorExpr:
			name := types.ExprString(n.(ast.Expr))
			u[name] = append(u[name], user)
		}
	}
}

// reaching returns a name and its direct and indirect users.
func (u users) reaching(name string) []string {
	found := []string{name}
	for i := 0; i < len(found); i++ {
		for _, user := range u[found[i]] {
			if !slices.Contains(found, user) {
				found = append(found, user)
			}
		}
	}
	return found
}
