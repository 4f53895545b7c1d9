// Package resources reads the memory limit and use of this process, and keeps the Go heap within
// that limit. The Go runtime itself derives GOMAXPROCS from the CPU limit.
package resources

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
)

// unlimited is below the value with which cgroup v1 reports no limit.
const unlimited = 1 << 62

// MemoryLimit returns the lowest memory limit of this process's cgroup and its ancestors in
// bytes, or 0 if there is none.
func MemoryLimit() uint64 { return memoryLimit(os.DirFS("/")) }

func memoryLimit(root fs.FS) uint64 {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // without cgroups there is no limit
	limit := uint64(unlimited)
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(fields) < 3:
		case fields[1] == "":
			limit = min(limit, lowest(root, "sys/fs/cgroup", fields[2], "memory.max", "memory.high"))
		case slices.Contains(strings.Split(fields[1], ","), "memory"):
			limit = min(limit, lowest(root, "sys/fs/cgroup/memory", fields[2], "memory.limit_in_bytes"))
		}
	}
	if limit == unlimited {
		return 0
	}
	return limit
}

// lowest returns the lowest number in the named files of a cgroup and its ancestors. It skips
// missing directories, because a container may see its own cgroup at the mount point.
func lowest(root fs.FS, mount, group string, files ...string) uint64 {
	limit := uint64(unlimited)
	for dir := path.Join("/", group); ; dir = path.Dir(dir) {
		for _, file := range files {
			text, _ := fs.ReadFile(root, path.Join(mount, dir, file))
			if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				limit = min(limit, n)
			}
		}
		if dir == "/" {
			return limit
		}
	}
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
