package kvcluster_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Every rule that a comment or page cites, such as (T4), is defined in docs/design/rules.md or docs/design/ownership.md.
func TestCitedRulesExist(t *testing.T) {
	raw, err := os.ReadFile("docs/design/rules.md")
	if err != nil {
		t.Fatal(err)
	}
	more, err := os.ReadFile("docs/design/ownership.md")
	if err != nil {
		t.Fatal(err)
	}
	known := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^\| ([A-Z][1-9]) \|`).FindAllSubmatch(append(raw, more...), -1) {
		known[string(m[1])] = true
	}
	if len(known) < 30 {
		t.Fatalf("docs/design/rules.md has %d rules", len(known))
	}
	cited := regexp.MustCompile(`[Rr]ules? ([A-Z][1-9])\b|\(([ILMNQGT][1-9])\)`)
	found := 0
	err = filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if path == "bin" { // holds third-party tools
			return filepath.SkipDir
		}
		if ext := filepath.Ext(path); err != nil || d.IsDir() || ext != ".go" && ext != ".md" {
			return err
		}
		raw, err := os.ReadFile(path)
		for _, m := range cited.FindAllStringSubmatch(string(raw), -1) {
			if rule := strings.TrimSpace(m[1] + m[2]); !known[rule] {
				t.Errorf("%s cites rule %s, which neither docs/design/rules.md nor docs/design/ownership.md has", path, rule)
			}
			found++
		}
		return err
	})
	if err != nil || found < 50 {
		t.Errorf("%d citations: %v", found, err)
	}
}
