package testtier

import (
	"cmp"
	"flag"
	"os"
)

// SeedRapid makes a package's property tests draw the same cases in every run, unless RAPID_SEED or
// -rapid.seed selects others. Call it from an init function.
func SeedRapid() {
	if err := flag.Set("rapid.seed", cmp.Or(os.Getenv("RAPID_SEED"), "1")); err != nil {
		panic(err)
	}
}
