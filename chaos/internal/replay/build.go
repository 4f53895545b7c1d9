package replay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// Build compiles the test binary of a package with the patched runtime, and with edits, which may be nil.
// root is the directory of go.mod, and pkg is relative to it.
func Build(ctx context.Context, root, pkg, output string, edits overlay.Files) error {
	root, err := filepath.Abs(root)
	if err != nil {
		return err
	}
	output, err = filepath.Abs(output)
	if err != nil {
		return err
	}
	toolchain, err := findToolchain(ctx, root)
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp("", "kvcluster-replay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)

	// A downloaded toolchain lies in the module cache, whose paths an overlay cannot name.
	goroot := filepath.Join(work, "goroot")
	if err := os.Symlink(toolchain, goroot); err != nil {
		return err
	}
	files := overlay.Files{filepath.Join(root, "chaos/internal/replay/hooks.go"): addedHere}
	maps.Copy(files, edits)
	if err := patchGo(files, goroot); err != nil {
		return err
	}
	list, err := files.Write(work)
	if err != nil {
		return err
	}

	// With -trimpath, the build cache does not depend on the temporary directory.
	build := exec.CommandContext(ctx, filepath.Join(goroot, "bin", "go"), "test", "-c", "-trimpath", "-vet=off", "-overlay", list, "-o", output, pkg)
	_, err = outputOf(build, root, "GOTOOLCHAIN=local", "GOROOT="+goroot)
	return err
}

// findToolchain returns the GOROOT of the toolchain that go.mod names. The go command fetches it if necessary.
func findToolchain(ctx context.Context, root string) (string, error) {
	text, err := outputOf(exec.CommandContext(ctx, "go", "mod", "edit", "-json"), root)
	if err != nil {
		return "", err
	}
	var module struct{ Toolchain string }
	if err := json.Unmarshal([]byte(text), &module); err != nil {
		return "", fmt.Errorf("read go.mod: %w", err)
	}
	if module.Toolchain == "" {
		return "", errors.New("go.mod names no toolchain: add the release of Go that the patches fit")
	}
	return outputOf(exec.CommandContext(ctx, "go", "env", "GOROOT"), root, "GOTOOLCHAIN="+module.Toolchain, "GOROOT=")
}

// outputOf runs a command in dir, with further environment variables.
func outputOf(cmd *exec.Cmd, dir string, env ...string) (string, error) {
	var stderr strings.Builder
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), env...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, stderr.String())
	}
	return strings.TrimSpace(string(out)), nil
}
