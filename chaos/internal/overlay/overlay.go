// Package overlay edits source for `go build -overlay`, and leaves the files as they are. Mutants, the replay build
// and the build with slowed clocks use it. One build holds all mutants, and an environment variable selects one at run time.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Files holds the text of edited and added files, by absolute path.
type Files map[string]string

// Replace replaces a text that must occur exactly so many times in a file. In with, OLD stands for that text.
func (f Files) Replace(path, old, with string, times int) error {
	text, edited := f[path]
	if !edited {
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text = string(source)
	}
	if n := strings.Count(text, old); n != times {
		return fmt.Errorf("%q occurs %d times in %s, expected %d", old, n, path, times)
	}
	f[path] = strings.ReplaceAll(text, old, strings.ReplaceAll(with, "OLD", old))
	return nil
}

// Write stores the files in dir, and returns the argument for -overlay.
func (f Files) Write(dir string) (string, error) {
	replace := map[string]string{}
	for path, text := range f {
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

// Edit replaces a text that occurs once in a file. In New, OLD stands for that text and MUTANT
// for a condition that holds only in the named mutant.
type Edit struct{ Mutant, File, Old, New string }

// Mutate applies edits to the files below root. The environment variable of that name selects a mutant.
func Mutate(root, variable string, edits []Edit) (Files, error) {
	files := Files{}
	for _, e := range edits {
		path, err := filepath.Abs(filepath.Join(root, e.File))
		if err != nil {
			return nil, err
		}
		with := strings.ReplaceAll(e.New, "MUTANT", fmt.Sprintf("(activeMutant == %q)", e.Mutant))
		if err := files.Replace(path, e.Old, with, 1); err != nil {
			return nil, fmt.Errorf("mutant %s: %w; update the edit to match the code", e.Mutant, err)
		}
		pkg := filepath.Dir(path)
		files[filepath.Join(pkg, "activemutant.go")] = fmt.Sprintf("package %s; import \"os\"; var activeMutant = os.Getenv(%q)", filepath.Base(pkg), variable)
	}
	return files, nil
}

// Write stores the result of Mutate in dir, and returns the argument for -overlay.
func Write(dir, root, variable string, edits []Edit) (string, error) {
	files, err := Mutate(root, variable, edits)
	if err != nil {
		return "", err
	}
	return files.Write(dir)
}
