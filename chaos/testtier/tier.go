// Package testtier lets a test declare that plain go test omits or shortens it. See CONTRIBUTING.md.
package testtier

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
)

// Variable is the environment variable that names the tier to run.
const Variable = "KVCLUSTER_TEST_TIER"

// Tier is a set of tests. Each includes those before it.
type Tier int

const (
	// Quick is the default. Its tests install nothing, and need no privileges, network or Git history.
	Quick Tier = iota
	// System runs in CI.
	System
	// Long runs on a schedule, and before a release.
	Long
)

var names = []string{"quick", "system", "long"}

func (tier Tier) String() string { return names[tier] }

// Runs reports whether this run includes the tier. Call it during a test: the cache of go test
// does not see the variables that a package reads while it is initialized.
func (tier Tier) Runs() bool {
	name := os.Getenv(Variable)
	if name == "" {
		return tier == Quick
	}
	selected := slices.Index(names, name)
	if selected < 0 {
		panic(fmt.Sprintf("invalid %s %q: expected quick, system or long", Variable, name))
	}
	return tier <= Tier(selected)
}

// Require skips the test in lower tiers. If no tier is selected, a test also runs when -run has its whole name.
func (tier Tier) Require(t testing.TB) {
	t.Helper()
	requested := os.Getenv(Variable) == "" && hasName(flag.Lookup("test.run").Value.String(), t.Name())
	if !tier.Runs() && !requested {
		t.Skipf("in the %s tier: set %s=%[1]s", tier, Variable)
	}
}

// Size returns the number of seeds or steps of a search: full from this tier on, and few below it or with -short.
func (tier Tier) Size(few, full int) int {
	if tier.Runs() && !testing.Short() {
		return full
	}
	return few
}

// SizeFlag defines a flag that overrides Size.
func (tier Tier) SizeFlag(name string, few, full int, usage string) (size func() int) {
	given := flag.Int(name, 0, fmt.Sprintf("%s (default %d, and %d in the %s tier)", usage, few, full, tier))
	return func() int { return cmp.Or(*given, tier.Size(few, full)) }
}

func hasName(pattern, test string) bool {
	return regexp.MustCompile(regexp.QuoteMeta(test) + `\b`).MatchString(pattern)
}
