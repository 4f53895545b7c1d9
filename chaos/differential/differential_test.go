package differential

import (
	"flag"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

var (
	seeds     = testtier.Long.SizeFlag("differential.seeds", 2, 40, "seeds of each mode")
	firstSeed = flag.Int64("differential.first", 1, "first seed")
)

// references returns the setup with the real translator and the reference index.
func references() Setup {
	return Setup{
		Open:      func() indexer.Index { return reference.New(reference.Config{}) },
		Translate: func(c translate.Config) Translator { return translate.New(c) },
	}
}

func TestTranslatorAndReference(t *testing.T) { compare(t, references()) }

func compare(t *testing.T, setup Setup) { compareSeeds(t, setup, *firstSeed, seeds()) }

// compareSeeds runs all modes for n seeds. Odd seeds compare after every operation. Even seeds compare at
// quiet points, with one or four writers. A failure reports its seed and mode; repeat it with
// go test -differential.first=SEED -differential.seeds=2.
func compareSeeds(t *testing.T, setup Setup, first int64, n int) {
	for _, m := range Modes() {
		t.Run(m.Name, func(t *testing.T) {
			for seed := first; seed < first+int64(n); seed++ {
				r := Run{Setup: setup, Mode: m, Seed: seed, Quiet: 1}
				if seed%2 == 0 {
					r.Quiet = 100
					r.Setup.Writers = int(1 + seed%4/2*3)
				}
				if seed%3 == 0 {
					r.Setup.FirstSlot = 254
				}
				if f := r.Do(); f != nil {
					t.Fatal(f)
				}
			}
		})
	}
}
