package kvcluster_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// wallClockAllowlist lists the files that may read the wall clock. No protocol decision depends on their use.
var wallClockAllowlist = []string{
	"cluster/gossip/config.go",   // the node's start time, announced to peers
	"cluster/gossip/greeting.go", // the current time, sent to detect clock skew
	"cluster/ingest/slot.go",     // an engine's publication time, for the reported lag
	"cluster/member/snapshot.go", // the time of writing, for operators
}

// Leases, failure detection and timeouts must use elapsed time, not the time of day. A time.Time carries a
// monotonic reading until it is converted to a number or stripped with Round(0), so cluster code must do
// neither.
func TestNothingDependsOnTheWallClock(t *testing.T) {
	used := map[string]bool{}
	for _, top := range []string{"cluster", "transport/link", "shard"} {
		err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			set := token.NewFileSet()
			file, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			for _, at := range wallClockUses(file) {
				used[filepath.ToSlash(path)] = true
				if !slices.Contains(wallClockAllowlist, filepath.ToSlash(path)) {
					t.Errorf("%s: the wall clock is read; use time.Since or compare time.Time", set.Position(at))
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range wallClockAllowlist {
		if !used[path] {
			t.Errorf("%s does not read the wall clock any more: take it off the list", path)
		}
	}
}

// wallClockUses finds the calls that convert a time to or from a number, or strip its monotonic reading.
func wallClockUses(file *ast.File) (at []token.Pos) {
	ast.Inspect(file, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		sel, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		pkg, _ := sel.X.(*ast.Ident)
		ofTime := pkg != nil && pkg.Name == "time"
		switch sel.Sel.Name {
		case "UnixNano", "UnixMicro", "UnixMilli":
			if len(call.Args) == 0 || ofTime {
				at = append(at, call.Pos())
			}
		case "Unix":
			at = append(at, call.Pos())
		case "Round": // only a time is ever rounded by 0
			if len(call.Args) != 1 {
				break
			}
			if lit, ok := call.Args[0].(*ast.BasicLit); ok && lit.Value == "0" {
				at = append(at, call.Pos())
			}
		}
		return true
	})
	return at
}
