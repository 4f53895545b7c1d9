// Package overlay builds mutants from edits that `go build -overlay` lays over the source.
// One build holds all mutants, and an environment variable selects one at run time.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Edit replaces a text that occurs once in a file. In New, OLD stands for that text and MUTANT
// for a condition that holds only in the named mutant.
type Edit struct{ Mutant, File, Old, New string }

// Write applies edits to copies of the files below root, stores them in dir, and returns the
// argument for -overlay.
func Write(dir, root, variable string, edits []Edit) (string, error) {
	texts := map[string]string{}
	for _, e := range edits {
		path, err := filepath.Abs(filepath.Join(root, e.File))
		if err != nil {
			return "", err
		}
		if texts[path] == "" {
			source, err := os.ReadFile(path)
			if err != nil {
				return "", err
			}
			texts[path] = string(source)
		}
		if n := strings.Count(texts[path], e.Old); n != 1 {
			return "", fmt.Errorf("mutant %s: %q occurs %d times in %s, expected once; update the edit to match the code", e.Mutant, e.Old, n, e.File)
		}
		with := strings.NewReplacer("OLD", e.Old, "MUTANT", fmt.Sprintf("(activeMutant == %q)", e.Mutant)).Replace(e.New)
		texts[path] = strings.Replace(texts[path], e.Old, with, 1)
		pkg := filepath.Dir(path)
		texts[filepath.Join(pkg, "activemutant.go")] = fmt.Sprintf("package %s; import \"os\"; var activeMutant = os.Getenv(%q)", filepath.Base(pkg), variable)
	}
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, list, 0o600)
}
