package replay

import (
	"context"
	"maps"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// Build compiles the test binary of a package with the patched runtime, and with edits, which may be nil.
// root is the directory of go.mod, and pkg is relative to it.
func Build(ctx context.Context, root, pkg, output string, edits overlay.Files) error {
	root, err := filepath.Abs(root)
	if err != nil {
		return err
	}
	return overlay.Compile(ctx, root, []string{"test", "-c", "-vet=off"}, pkg, output, func(goroot string) (overlay.Files, error) {
		files := overlay.Files{filepath.Join(root, "chaos/internal/replay/hooks.go"): addedHere}
		maps.Copy(files, edits)
		return files, patchGo(files, goroot)
	})
}
