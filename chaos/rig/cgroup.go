package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// MockCgroup is an ordinary directory that a process sees in place of its cgroup. Nothing enforces its limit.
type MockCgroup string

// Command wraps a command, so that it runs in a mount namespace of its own. Call SetMemory first.
func (dir MockCgroup) Command(command ...string) []string {
	unshare := []string{"unshare", "--mount", "--propagation=private"}
	if os.Geteuid() != 0 {
		unshare = append(unshare, "--map-root-user")
	}
	return slices.Concat(unshare, []string{"sh", "-c", `mount --no-mtab --bind "$0" /sys/fs/cgroup && exec "$@"`, string(dir)}, command)
}

// SetMemory sets the memory limit, also that of running processes; 0 = none.
func (dir MockCgroup) SetMemory(bytes int) (err error) {
	limit := "max\n"
	if bytes > 0 {
		limit = fmt.Sprintln(bytes)
	}
	for _, name := range []string{"memory.max", "memory/memory.limit_in_bytes"} { // of cgroup v2 and v1
		file := filepath.Join(string(dir), name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file+".new", []byte(limit), 0o644), os.Rename(file+".new", file))
	}
	return err
}
