package tree

import (
	"cmp"
	"fmt"
	"io/fs"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// machine describes the hardware for lane placement: the CPUs that the process may use, with their cores and
// NUMA nodes, and its CPU quota.
type machine struct {
	cpus  []cpuInfo
	nodes map[int]int // the NUMA node of every CPU, usable or not
	quota int         // cgroup CPU limit, rounded up to whole CPUs; 0 = no limit
}

type cpuInfo struct{ id, core, socket, node int }

// readMachine reads the topology from sys, a root file system with /sys and /proc. allowed lists the CPUs in the
// affinity mask; nil allows all.
func readMachine(sys fs.FS, allowed []int) (machine, error) {
	online, err := readList(sys, "sys/devices/system/cpu/online")
	if err != nil {
		return machine{}, fmt.Errorf("read topology: %w", err)
	}
	nodes := map[int]int{}
	if list, err := readList(sys, "sys/devices/system/node/online"); err == nil {
		for _, n := range list {
			of, err := readList(sys, fmt.Sprintf("sys/devices/system/node/node%d/cpulist", n))
			if err != nil {
				return machine{}, fmt.Errorf("read topology: node %d: %w", n, err)
			}
			for _, c := range of {
				nodes[c] = n
			}
		}
	}
	m := machine{nodes: nodes}
	for _, c := range online {
		if allowed != nil && !slices.Contains(allowed, c) {
			continue
		}
		dir := fmt.Sprintf("sys/devices/system/cpu/cpu%d/topology/", c)
		// If these files are missing, each CPU counts as a separate core of socket 0.
		m.cpus = append(m.cpus, cpuInfo{
			id: c, core: readInt(sys, dir+"core_id", c), socket: readInt(sys, dir+"physical_package_id", 0), node: nodes[c],
		})
	}
	if len(m.cpus) == 0 {
		return machine{}, fmt.Errorf("read topology: no usable CPU among %v", online)
	}
	m.quota = readQuota(sys)
	return m, nil
}

// readQuota returns the cgroup's CPU limit in whole CPUs, or 0 for none. It tries cgroup v2 and then v1.
func readQuota(sys fs.FS) int {
	quota, period := 0, 0
	dir := "sys/fs/cgroup"
	if b, err := fs.ReadFile(sys, "proc/self/cgroup"); err == nil {
		for line := range strings.Lines(string(b)) {
			if own, ok := strings.CutPrefix(strings.TrimSpace(line), "0::/"); ok && own != "" {
				dir += "/" + strings.TrimPrefix(own, "../")
			}
		}
	}
	for ; ; dir = dir[:strings.LastIndexByte(dir, '/')] {
		if b, err := fs.ReadFile(sys, dir+"/cpu.max"); err == nil {
			if n, _ := fmt.Sscan(string(b), &quota, &period); n == 2 {
				break
			}
		}
		if dir == "sys/fs/cgroup" {
			quota = readInt(sys, "sys/fs/cgroup/cpu/cpu.cfs_quota_us", 0)
			period = readInt(sys, "sys/fs/cgroup/cpu/cpu.cfs_period_us", 0)
			break
		}
	}
	if quota <= 0 || period <= 0 {
		return 0
	}
	return (quota + period - 1) / period
}

func readInt(sys fs.FS, name string, or int) int {
	b, err := fs.ReadFile(sys, name)
	if err != nil {
		return or
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return or
	}
	return n
}

// readList reads a file in the kernel's list format, such as 0-3,8,10-11.
func readList(sys fs.FS, name string) (list []int, err error) {
	b, err := fs.ReadFile(sys, name)
	if err != nil {
		return nil, err
	}
	text := strings.TrimSpace(string(b))
	if text == "" {
		return nil, nil
	}
	for part := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(part, "-")
		a, err := strconv.Atoi(from)
		if err != nil {
			return nil, fmt.Errorf("%s: %q: %w", name, text, err)
		}
		z := a
		if isRange {
			if z, err = strconv.Atoi(to); err != nil || z < a {
				return nil, fmt.Errorf("%s: %q: bad range", name, text)
			}
		}
		for ; a <= z; a++ {
			list = append(list, a)
		}
	}
	return list, nil
}

// order returns the CPUs of one NUMA node in the order in which lanes use them: first one hardware thread of
// every core. A negative node selects the node with the most usable CPUs.
func (m *machine) order(node int) []int {
	if node < 0 {
		count := map[int]int{}
		for _, c := range m.cpus {
			count[c.node]++
		}
		for n, k := range count {
			if node < 0 || k > count[node] || k == count[node] && n < node {
				node = n
			}
		}
	}
	type ranked struct {
		id, thread int // thread is the CPU's index within its core
	}
	var list []ranked
	threads := map[[2]int]int{}
	for _, c := range m.cpus {
		if c.node == node {
			k := [2]int{c.socket, c.core}
			list = append(list, ranked{c.id, threads[k]})
			threads[k]++
		}
	}
	slices.SortFunc(list, func(a, b ranked) int {
		return cmp.Or(cmp.Compare(a.thread, b.thread), cmp.Compare(a.id, b.id))
	})
	out := make([]int, len(list))
	for i := range list {
		out[i] = list[i].id
	}
	return out
}

// place chooses the number of lanes and their CPUs.
func (c *Config) place() (lanes int, cpus []int, err error) {
	usable := runtime.GOMAXPROCS(0)
	cpus = c.CPUs
	if c.Pin && len(cpus) == 0 {
		m, err := readMachine(c.System, affinity())
		if err != nil {
			return 0, nil, err
		}
		if cpus = m.order(c.NUMANode); len(cpus) == 0 {
			return 0, nil, fmt.Errorf("%w: NUMA node %d has no usable CPU", ErrConfig, c.NUMANode)
		}
		usable = min(usable, len(cpus))
		if m.quota > 0 {
			usable = min(usable, m.quota)
		}
	}
	switch {
	case c.Lanes > 0:
		lanes = c.Lanes
	case len(c.CPUs) > 0:
		lanes = len(c.CPUs)
	default:
		lanes = c.defaultLanes(usable)
	}
	if len(cpus) > 0 && lanes > len(cpus) {
		return 0, nil, fmt.Errorf("%w: %d lanes on %d CPUs", ErrConfig, lanes, len(cpus))
	}
	return lanes, cpus, nil
}

// defaultLanes gives the lanes one of every eight CPUs, because ingest needs five to keep one busy. It adds
// lanes if their address space could not hold ExpectedBytes, on up to half of the CPUs.
func (c *Config) defaultLanes(cpus int) int {
	reserve := cmp.Or(c.Reserve, maxUnits*unitBytes)
	forWork, forSize := (min(cpus, 64)+7)/8, int((c.ExpectedBytes+reserve-1)/reserve)
	return min(max(forWork, forSize), max(1, cpus/2), maxAutoLanes)
}
