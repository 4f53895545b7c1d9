package resources

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

const numaNodesDir = "sys/devices/system/node"

// topology has the CPUs of each NUMA node that has any. It is empty on a kernel without NUMA support.
type topology map[int]unix.CPUSet

var machineTopology = sync.OnceValue(func() topology { return readTopology(os.DirFS("/")) })

func readTopology(root fs.FS) topology {
	t := topology{}
	links, _ := fs.Glob(root, numaNodesDir+"/node[0-9]*/cpu[0-9]*") // the pattern is valid
	for _, link := range links {
		var node, cpu int
		if _, err := fmt.Sscanf(link, numaNodesDir+"/node%d/cpu%d", &node, &cpu); err == nil {
			set := t[node]
			set.Set(cpu)
			t[node] = set
		}
	}
	return t
}

// nodesOf returns the nodes that have one of these CPUs, in order.
func (t topology) nodesOf(cpus unix.CPUSet) (nodes []int) {
	for node, own := range t {
		if intersect(own, cpus) != (unix.CPUSet{}) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

func intersect(a, b unix.CPUSet) unix.CPUSet {
	for i := range a {
		a[i] &= b[i]
	}
	return a
}

// readNUMAMemory returns a node's memory in bytes, or 0 if it is unknown.
func readNUMAMemory(root fs.FS, node int) uint64 {
	text, _ := fs.ReadFile(root, path.Join(numaNodesDir, fmt.Sprint("node", node), "meminfo"))
	_, total, _ := strings.Cut(string(text), "MemTotal:")
	var kib uint64
	_, _ = fmt.Sscan(total, &kib)
	return kib << 10
}

// check describes a conflict with the CPUs of the lanes, or returns an error if no allowed CPU is on the node.
func (t topology) check(node int, allowed unix.CPUSet, laneCPUs []int) (conflict string, err error) {
	own := t[node]
	if i := slices.IndexFunc(laneCPUs, func(cpu int) bool { return !own.IsSet(cpu) }); i >= 0 {
		return fmt.Sprintf("--numa-node %d is ignored, because CPU %d of --cpus is not on that NUMA node: remove one of the flags", node, laneCPUs[i]), nil
	}
	if usable := t.nodesOf(allowed); !slices.Contains(usable, node) {
		return "", fmt.Errorf("invalid --numa-node %d: it has no CPU that this process may use; choose one of %v", node, usable)
	}
	return "", nil
}
