package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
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

// Cgroup is the directory of a real cgroup, whose limits the kernel enforces.
type Cgroup string

// CPUQuota is a Cgroup that throttles its processes as a container's CPU limit does.
type CPUQuota = Cgroup

// NewMemoryLimit returns a Cgroup in which the kernel kills a process that exceeds the limit. It needs root, and the
// memory controller of cgroup v1 or v2. The caller must call Remove.
func NewMemoryLimit(bytes int) (Cgroup, error) {
	parent, file := "/sys/fs/cgroup", "memory.max" // in v2, a cgroup with processes cannot have children with limits
	groups, _ := os.ReadFile("/proc/self/cgroup")
	if _, rest, v1 := strings.Cut(string(groups), ":memory:"); v1 {
		own, _, _ := strings.Cut(rest, "\n")
		parent, file = filepath.Join("/sys/fs/cgroup/memory", own), "memory.limit_in_bytes" // the caller's limits still apply
	}
	return newCgroup(parent, file, bytes)
}

// NewCPUQuota needs root, and the CPU controller of cgroup v1 or v2. The caller must call Remove.
func NewCPUQuota(cores float64) (CPUQuota, error) {
	const periodMicroseconds = 100_000 // the default
	parent, file := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat(filepath.Join(parent, file)); err != nil {
		parent, file = "/sys/fs/cgroup", "cpu.max"
	}
	return newCgroup(parent, file, int(cores*periodMicroseconds))
}

func newCgroup(parent, file string, limit int) (Cgroup, error) {
	dir, err := os.MkdirTemp(parent, "kvcluster-test-")
	if err != nil {
		return "", fmt.Errorf("create a cgroup, which needs root: %w", err)
	}
	if err := os.WriteFile(filepath.Join(dir, file), []byte(strconv.Itoa(limit)), 0o644); err != nil {
		return "", errors.Join(fmt.Errorf("set %s, which needs its controller: %w", file, err), os.Remove(dir))
	}
	return Cgroup(dir), nil
}

// Command wraps a command, so that it runs in the cgroup.
func (dir Cgroup) Command(command ...string) []string {
	return slices.Concat([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, string(dir)}, command)
}

// Remove fails while the cgroup has processes.
func (dir Cgroup) Remove() error { return os.Remove(string(dir)) }
