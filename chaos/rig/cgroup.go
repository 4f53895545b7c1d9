package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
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

// CPUQuota is the directory of a real cgroup, which throttles its processes as a container's CPU limit does.
type CPUQuota string

// NewCPUQuota needs root, and the CPU controller of cgroup v1 or v2. The caller must call Remove.
func NewCPUQuota(cores float64) (CPUQuota, error) {
	const periodMicroseconds = 100_000 // the default
	parent, file := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat(filepath.Join(parent, file)); err != nil {
		parent, file = "/sys/fs/cgroup", "cpu.max"
	}
	dir, err := os.MkdirTemp(parent, "kvcluster-test-")
	if err != nil {
		return "", fmt.Errorf("create a cgroup, which needs root: %w", err)
	}
	quota := strconv.Itoa(int(cores * periodMicroseconds))
	if err := os.WriteFile(filepath.Join(dir, file), []byte(quota), 0o644); err != nil {
		return "", errors.Join(fmt.Errorf("set a quota, which needs the CPU controller: %w", err), os.Remove(dir))
	}
	return CPUQuota(dir), nil
}

// Command wraps a command, so that it runs in the cgroup.
func (dir CPUQuota) Command(command ...string) []string {
	return slices.Concat([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, string(dir)}, command)
}

// Remove fails while the cgroup has processes.
func (dir CPUQuota) Remove() error { return os.Remove(string(dir)) }
