// Package resources fits this process to its machine. It reads the limits and the use of memory and CPU, keeps the Go
// heap within the memory limit, binds the threads to a NUMA node, and lowers GOMAXPROCS while they wait for cores.
package resources

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

// unlimited is below the value with which cgroup v1 reports no limit.
const unlimited = 1 << 62

// MemoryLimit returns the lowest memory limit of this process's cgroup and its ancestors in
// bytes, or 0 if there is none.
func MemoryLimit() uint64 { return memoryLimit(os.DirFS("/")) }

func memoryLimit(root fs.FS) uint64 { return lowest(cgroupLimits(root)) }

// cgroupLimit is a memory limit of this process's cgroup or of an ancestor.
type cgroupLimit struct {
	dir      string
	bytes    uint64
	withSwap bool // it limits the sum of memory and swap, which only v1 can
}

func cgroupLimits(root fs.FS) (limits []cgroupLimit) {
	const withSwap = "memory.memsw.limit_in_bytes"
	for _, dir := range cgroupDirs(root, "memory") {
		for _, file := range []string{"memory.max", "memory.high", "memory.limit_in_bytes", withSwap} {
			if n, ok := readNumber(root, path.Join(dir, file)); ok {
				limits = append(limits, cgroupLimit{dir: dir, bytes: n, withSwap: file == withSwap})
			}
		}
		// Only this shows a limit of v1 on a parent that the container cannot see.
		if n, ok := readCounters(root, path.Join(dir, "memory.stat"))["hierarchical_memory_limit"]; ok {
			limits = append(limits, cgroupLimit{dir: dir, bytes: n})
		}
	}
	return limits
}

// lowest returns 0 if there is no limit.
func lowest(limits []cgroupLimit) (bytes uint64) {
	for i, l := range limits {
		if i == 0 || l.bytes < bytes {
			bytes = l.bytes
		}
	}
	return bytes
}

// cgroupDirs returns the directories of this process's cgroup and its ancestors, in v2 and in a controller of v1.
// Some may be missing, because a container may see its own cgroup at the mount point.
func cgroupDirs(root fs.FS, controller string) (dirs []string) {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // without cgroups there is no limit
	for line := range strings.Lines(string(groups)) {
		fields, mount := strings.SplitN(strings.TrimSpace(line), ":", 3), "sys/fs/cgroup"
		switch {
		case len(fields) < 3:
			continue
		case slices.Contains(strings.Split(fields[1], ","), controller):
			mount = path.Join(mount, controller)
		case fields[1] != "":
			continue
		}
		for dir := path.Join("/", fields[2]); dir != "/"; dir = path.Dir(dir) {
			dirs = append(dirs, path.Join(mount, dir))
		}
		dirs = append(dirs, mount)
	}
	return dirs
}

// Resident returns the resident set size of this process in bytes, or 0 if it is unknown.
func Resident() uint64 {
	text, _ := os.ReadFile("/proc/self/statm")
	var size, pages uint64
	if _, err := fmt.Sscan(string(text), &size, &pages); err != nil {
		return 0
	}
	return pages * uint64(os.Getpagesize())
}
