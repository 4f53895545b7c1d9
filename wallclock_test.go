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
	"cluster/gossip/config.go",    // the node's start time, announced to peers
	"cluster/gossip/greeting.go",  // the current time, sent to detect clock skew
	"cluster/stream/slot.go",      // an engine's publication time, for the reported lag
	"cluster/member/snapshots.go", // the time of writing, for operators
}

// Leases, failure detection and timeouts must use elapsed time, not the time of day. A time.Time carries a
// monotonic reading until it is converted to a number or stripped with Round(0), so cluster code must do
// neither.
func TestNothingDependsOnTheWallClock(t *testing.T) {
	used := map[string]bool{}
	set := token.NewFileSet()
	for path, file := range parseSources(t, set, "cluster", "transport/link", "shard") {
		for _, at := range wallClockUses(file) {
			used[path] = true
			if !slices.Contains(wallClockAllowlist, path) {
				t.Errorf("%s: the wall clock is read; use time.Since or compare time.Time", set.Position(at))
			}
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
