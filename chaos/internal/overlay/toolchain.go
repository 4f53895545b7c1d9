package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Compile runs a go command, such as "build", on the package pkg of the module in root. patch returns the edits,
// which may include files of the toolchain, below goroot.
func Compile(ctx context.Context, root string, command []string, pkg, output string, patch func(goroot string) (Files, error)) error {
	output, err := filepath.Abs(output)
	if err != nil {
		return err
	}
	toolchain, err := findToolchain(ctx, root)
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp("", "kvcluster-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)

	// A downloaded toolchain lies in the module cache, whose paths an overlay cannot name.
	goroot := filepath.Join(work, "goroot")
	if err := os.Symlink(toolchain, goroot); err != nil {
		return err
	}
	files, err := patch(goroot)
	if err != nil {
		return err
	}
	list, err := files.Write(work)
	if err != nil {
		return err
	}

	// With -trimpath, the build cache does not depend on the temporary directory.
	args := slices.Concat(command, []string{"-trimpath", "-overlay", list, "-o", output, pkg})
	_, err = outputOf(exec.CommandContext(ctx, filepath.Join(goroot, "bin", "go"), args...), root, "GOTOOLCHAIN=local", "GOROOT="+goroot)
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
