package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestEveryUseOfTheTierIsFound(t *testing.T) {
	dir := t.TempDir()
	for name, source := range map[string]string{
		"a_test.go": `package p
			func TestQuick(t *testing.T) { other.System(t) /* testtier.System */ }
			func TestLong(t *testing.T) { testtier.Long.Require(t) }
			func TestDirect(t *testing.T) { testtier.System.Require(t) }
			func TestSubtest(t *testing.T) { t.Run("", func(t *testing.T) { testtier.System.Require(t) }) }
			func TestHelper(t *testing.T) { newRig().search() }
			func FuzzSeeds(f *testing.F) { seeds() }`,
		"b_test.go": `package p
			var seeds = testtier.System.SizeFlag("seeds", 1, 2, "")
			func (r rig) search() { seeds(); r.search() }`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(source), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"FuzzSeeds", "TestDirect", "TestHelper", "TestSubtest"}
	if got, err := systemTests(dir); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	if _, err := systemTests(filepath.Join(dir, "absent")); err == nil {
		t.Error("a missing directory is no error")
	}
}
