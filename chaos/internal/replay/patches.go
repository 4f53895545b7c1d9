package replay

import (
	_ "embed"
	"fmt"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// The files that the build adds. They compile only there, so their directory is hidden from the go command.
var (
	//go:embed _added/runtime.go
	addedToRuntime string
	//go:embed _added/maps.go
	addedToMaps string
	//go:embed _added/hooks.go
	addedHere string
)

// patch is a call of overlay.Files.Replace for a file below GOROOT/src.
type patch struct {
	file, old, new string
	times          int
}

const (
	mapsDir = "internal/runtime/maps/"

	mapHash       = "typ.Hasher(key, m.seed)"
	seededMapHash = "replayHash(typ, key, m.seed)"
	ignoreAddress = "OLD; if byAddress(typ) { hash = m.seed }"

	mathSource       = "//go:linkname runtime_rand runtime.rand\n"
	seededMathSource = "//go:linkname runtime_rand runtime.replayMathRand\n"
)

var patches = []patch{
	// The choice among the ready cases of a select.
	{"runtime/select.go", "cheaprandn(uint32(norder + 1))", "replayChoice(uint32(norder + 1))", 1},

	// The order of timers that are due together. A timer gets its rank at its creation, because select adds
	// its timers in the order of their addresses.
	{"runtime/time.go", "t.rand = cheaprand()", "if !replay.active { OLD }", 1},
	{"runtime/time.go", "\tlockInit(&t.mu, lockRankTimer)", "OLD; if replaying() { t.rand = uint32(replayNext()) }", 1},

	// The hash keys of the process, and each map's seed and first entry.
	{"runtime/rand.go", "\tglobalRand.state.Init(*seed)", "\tglobalRand.state.Init([32]byte{1})", 1},
	{"runtime/rand.go", "func rand() uint64 {", "OLD if replaying() { return replayMix(replay.seed + replay.switches) }", 1},

	// Maps whose keys are addresses. A table of equal hashes cannot be split, so tables may grow larger.
	{mapsDir + "map.go", mapHash, seededMapHash, 5},
	{mapsDir + "runtime.go", mapHash, seededMapHash, 2},
	{mapsDir + "table.go", mapHash, seededMapHash, 4},
	{mapsDir + "runtime_fast64.go", "memHash64Fallback(key, m.seed)\n\t}", ignoreAddress, 2},
	{mapsDir + "runtime_fast64.go", "memHash64Fallback(uint64((uintptr)(key)), m.seed)\n\t}", ignoreAddress, 1},
	{mapsDir + "table.go", "maxTableCapacity = 1024", "maxTableCapacity = 8192", 1},

	// The global generators, as in Raft's timeouts.
	{"math/rand/rand.go", mathSource, seededMathSource, 1},
	{"math/rand/v2/rand.go", mathSource, seededMathSource, 1},

	// What real time decides: preemption, the starvation mode of a mutex, and the scavenger's place in the run queue.
	{"runtime/proc.go", "func retake(now int64) uint32 {", "OLD if replay.active { return 0 }", 1},
	{"runtime/sema.go", "func internal_sync_nanotime() int64 {", "OLD if replaying() { return 1 }", 1},
	{"runtime/mgcscavenge.go", "func (s *scavengerState) wake() {", "OLD if replay.active { return }", 1},

	// The count of switches, and with it the turn of the global run queue. The bubble's root does not count: it also
	// wakes for stopped timers, and heap addresses decide when those are removed.
	{"runtime/proc.go", "func execute(gp *g, inheritTime bool) {", "OLD if gp.bubble != nil && gp != gp.bubble.root { replay.switches++ }", 1},
	{"runtime/proc.go", "pp.schedtick%61 == 0", "replayTick(pp)%61 == 0", 1},
}

// patchGo adds the changes to the toolchain in goroot to files.
func patchGo(files overlay.Files, goroot string) error {
	src := filepath.Join(goroot, "src")
	files[filepath.Join(src, "runtime", "replay.go")] = addedToRuntime
	files[filepath.Join(src, mapsDir, "replay.go")] = addedToMaps
	for _, p := range patches {
		if err := files.Replace(filepath.Join(src, p.file), p.old, p.new, p.times); err != nil {
			return fmt.Errorf("a patch does not fit this release of Go: %w; update chaos/internal/replay/patches.go", err)
		}
	}
	return nil
}
