package testtier

import (
	"flag"
	"fmt"
	"strings"
	"testing"
)

type fakeTest struct {
	testing.TB
	skipped bool
}

func (f *fakeTest) Name() string         { return "TestKill" }
func (f *fakeTest) Skipf(string, ...any) { f.skipped = true }

func setFlag(t *testing.T, name, value string) {
	before := flag.Lookup(name).Value.String()
	t.Cleanup(func() { _ = flag.Set(name, before) }) // it was valid before
	if err := flag.Set(name, value); err != nil {
		t.Fatal(err)
	}
}

func TestSelection(t *testing.T) {
	for _, c := range []struct {
		selected, pattern string
		short             bool
		runs              bool
		size              int
	}{
		{size: 1},
		{selected: "quick", size: 1},
		{selected: "system", runs: true, size: 9},
		{selected: "long", runs: true, size: 9},
		{selected: "long", short: true, runs: true, size: 1},
		{pattern: "^TestKill$/leader", runs: true, size: 1},
		{pattern: "Test", size: 1},
		{pattern: "TestKillTwo", size: 1},
		{selected: "quick", pattern: "TestKill", size: 1},
	} {
		t.Setenv(Variable, c.selected)
		setFlag(t, "test.run", c.pattern)
		setFlag(t, "test.short", fmt.Sprint(c.short))
		test := &fakeTest{TB: t}
		System.Require(test)
		if size := System.Size(1, 9); test.skipped == c.runs || size != c.size {
			t.Errorf("%+v: skipped %v, size %d", c, test.skipped, size)
		}
	}
}

func TestMisspelledTierFails(t *testing.T) {
	t.Setenv(Variable, "sytem")
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, "expected quick, system or long") {
			t.Errorf("got %s", got)
		}
	}()
	System.Runs()
}
