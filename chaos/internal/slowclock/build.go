package slowclock

import (
	"context"
	_ "embed"
	"fmt"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// addedToRuntime compiles only in the runtime, so its directory is hidden from the go command.
//
//go:embed _added/runtime.go
var addedToRuntime string

// patches are calls of overlay.Files.Replace for files of the runtime.
var patches = []struct{ file, old, new string }{
	{"proc.go", "\tgoenvs()\n", "OLD\tslowClockInit()\n"},

	// The monotonic clock and the wall clock.
	{"time_nofake.go", "return nanotime1()", "return slowed(nanotime1())"},
	{"time.go", "\treturn time_now()", "\treturn slowedNow()"},

	// The sleeps of the monitor thread, of other threads and of the poller. The limits prevent an overflow.
	{"proc.go", "usleep(delay)", "usleep(delay * uint32(slowStretch()))"},
	{"os_linux.go", "\tts.setNsec(ns)\n\tfutex(", "\tts.setNsec(min(ns, 1e15) * slowStretch())\n\tfutex("},
	{"netpoll_epoll.go", "\tvar events [128]", "\tif waitms > 0 { waitms = min(waitms, 1e6) * int32(slowStretch()) }\nOLD"},
}

// Build compiles a program that follows a Clock. root is the directory of go.mod, and pkg is relative to it.
func Build(ctx context.Context, root, pkg, output string) error {
	return overlay.Compile(ctx, root, []string{"build"}, pkg, output, patchRuntime)
}

func patchRuntime(goroot string) (overlay.Files, error) {
	dir := filepath.Join(goroot, "src", "runtime")
	files := overlay.Files{filepath.Join(dir, "slowclock.go"): addedToRuntime}
	for _, p := range patches {
		if err := files.Replace(filepath.Join(dir, p.file), p.old, p.new, 1); err != nil {
			return nil, fmt.Errorf("%w; adapt the patches of package slowclock to this release of Go", err)
		}
	}
	return files, nil
}
