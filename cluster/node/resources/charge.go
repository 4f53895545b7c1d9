package resources

import (
	"io/fs"
	"path"
	"strconv"
	"strings"
)

// readCounters parses lines that begin with a name and end with a number, which may be in kB. A missing file has none.
func readCounters(root fs.FS, file string) map[string]uint64 {
	text, _ := fs.ReadFile(root, file)
	counters := map[string]uint64{}
	for line := range strings.Lines(string(text)) {
		line, inKB := strings.CutSuffix(strings.TrimSpace(line), " kB")
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		n, err := strconv.ParseUint(words[len(words)-1], 10, 50)
		if err != nil {
			continue
		}
		if inKB {
			n <<= 10
		}
		counters[strings.TrimSuffix(words[0], ":")] = n
	}
	return counters
}

// readNumber accepts only values below unlimited.
func readNumber(root fs.FS, file string) (n uint64, ok bool) {
	text, _ := fs.ReadFile(root, file)
	n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 62)
	if err != nil {
		return 0, false
	}
	return n, true
}

// unreclaimable returns what counts against a limit and the kernel cannot free. It omits socket buffers, which
// are temporary.
func unreclaimable(root fs.FS, l cgroupLimit) uint64 {
	stat := readCounters(root, path.Join(l.dir, "memory.stat"))
	anonymous, v1 := stat["total_rss"]
	switch {
	case l.withSwap:
		return anonymous + stat["total_shmem"] + stat["total_swap"]
	case v1:
		return anonymous + stat["total_shmem"]
	}
	kernel := stat["kernel_stack"] + stat["pagetables"] + stat["slab_unreclaimable"]
	return stat["anon"] + stat["shmem"] + kernel
}

// charge is what the kernel counts besides the resident memory of this process.
type charge struct {
	swapped uint64 // of this process
	others  uint64 // of other processes, tmpfs and the kernel, under the limit that leaves the least
	left    uint64 // of that limit, for this process
}

func readCharge(root fs.FS, limits []cgroupLimit) charge {
	self := readCounters(root, "proc/self/status")
	c := charge{swapped: self["VmSwap"], left: unlimited}
	for _, l := range limits {
		own := self["RssAnon"]
		if l.withSwap {
			own += c.swapped
		}
		c.include(l.bytes, unreclaimable(root, l), own)
	}
	return c
}

// include applies a further limit. used is what all processes take of it, and own is this one's part.
func (c *charge) include(limit, used, own uint64) {
	others := used - min(used, own)
	// The others get a margin too, but none that this process is too small to provide. A node leaves a larger one
	// of its own budget, so full nodes under one limit converge on equal parts.
	margin := min(others, own) / 16
	if left := limit - min(limit, others+margin); left < c.left {
		c.left = left
		c.others = others
	}
}

// includeMachine applies the machine's memory as a limit. It returns the most memory that this process can keep
// without the kernel killing a process. Page cache counts as free.
func (c *charge) includeMachine(root fs.FS) (most uint64) {
	info := readCounters(root, "proc/meminfo")
	available, known := info["MemAvailable"]
	if !known {
		return unlimited
	}
	total := info["MemTotal"]
	used := total - min(total, available+zfsCache(root))
	c.include(total, used, readCounters(root, "proc/self/status")["RssAnon"])
	return c.left + c.swapped + info["SwapFree"]
}

// zfsCache returns what ZFS can free of its cache. MemAvailable omits that, and it grows to half of the memory or more.
func zfsCache(root fs.FS) uint64 {
	stats := readCounters(root, "proc/spl/kstat/zfs/arcstats")
	return stats["size"] - min(stats["size"], stats["c_min"])
}
