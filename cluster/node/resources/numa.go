package resources

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// rebindInterval bounds the time for which a changed cpuset leaves threads on other nodes. The kernel does not
// announce such a change.
const rebindInterval = time.Second

// NUMABinding is the outcome of BindToNUMANode. The zero value describes a process that did not ask for one.
type NUMABinding struct {
	Node   *int   // nil while the threads are not bound
	Memory uint64 // bytes of the node; 0 if unknown
	Fault  string // why the process is not placed as asked, with the remedy
}

// binding is global, like the affinity of the process.
var binding atomic.Value

// CurrentBinding returns the binding of this process.
func CurrentBinding() NUMABinding {
	b, _ := binding.Load().(NUMABinding)
	return b
}

// UsableNUMANodes returns the nodes on which this process may run.
func UsableNUMANodes() []int { return machineTopology().nodesOf(affinity(0)) }

// BindToNUMANode moves all threads and pages to a node, sets GOMAXPROCS for it, and keeps the threads there until ctx ends.
// Call it before anything is sized by GOMAXPROCS. laneCPUs on another node take precedence, and are reported as a fault.
//
// Linux takes a page from the node of the thread that first touches it, so binding every thread also binds new
// memory. A strict memory policy would add only that a full node kills the process instead of lending it remote pages.
func BindToNUMANode(ctx context.Context, node int, laneCPUs []int, log *slog.Logger) error {
	if len(machineTopology()) == 0 && node == 0 {
		return nil
	}
	report := func(b NUMABinding) {
		if b.Fault != "" && b.Fault != CurrentBinding().Fault {
			log.Warn(b.Fault)
		}
		binding.Store(b)
	}
	conflict, err := machineTopology().check(node, affinity(0), laneCPUs)
	if conflict != "" || err != nil {
		report(NUMABinding{Fault: conflict})
		return err
	}
	report(bindOnce(node, log))
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.SetDefaultGOMAXPROCS()
	}
	go func() {
		for tick := time.Tick(rebindInterval); ; {
			select {
			case <-ctx.Done():
				return
			case <-tick:
				report(bindOnce(node, log))
			}
		}
	}()
	return nil
}

func bindOnce(node int, log *slog.Logger) NUMABinding {
	b := NUMABinding{Memory: readNUMAMemory(os.DirFS("/"), node)}
	moved, err := confineThreads(machineTopology()[node])
	if err != nil {
		b.Fault = fmt.Sprintf("this node cannot run on --numa-node %d (%v): give its cpuset a CPU of that NUMA node", node, err)
		return b
	}
	b.Node = &node
	if !allocatesOn(node) {
		b.Fault = fmt.Sprintf("this node's memory does not follow --numa-node %d: remove its memory policy (numactl, NUMAPolicy), and allow that NUMA node in cpuset.mems", node)
	} else if moved {
		// Container runtimes forbid this call. Only the few pages from before the binding then stay remote.
		log.Debug("threads bound", "numa_node", node, "migration_error", migratePages(node))
	}
	return b
}

// affinity returns the CPUs of a thread, or none if it has exited. Thread 0 is the caller's.
func affinity(tid int) (cpus unix.CPUSet) {
	_ = unix.SchedGetaffinity(tid, &cpus)
	return cpus
}

// confineThreads restricts every thread to cpus. A thread can start another before it is moved, so this takes
// several passes.
func confineThreads(cpus unix.CPUSet) (moved bool, err error) {
	const maxPasses = 8
	for pass, again := 0, true; again && pass < maxPasses; pass++ {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return moved, err
		}
		again = false
		for _, thread := range threads {
			tid, _ := strconv.Atoi(thread.Name())
			had := affinity(tid)
			keep := intersect(had, cpus)
			if keep == had {
				continue
			}
			// Ask for the whole node if the cpuset alone excludes the rest, so that the thread gains CPUs with it.
			err := unix.SchedSetaffinity(tid, &cpus)
			if keep.Count() > 0 && affinity(tid) != keep {
				err = unix.SchedSetaffinity(tid, &keep)
			}
			if err != nil && !errors.Is(err, unix.ESRCH) {
				return moved, err
			}
			moved, again = true, true
		}
	}
	return moved, nil
}

// A mask of nodes has the layout of a mask of CPUs.
const maskBits = 8 * unsafe.Sizeof(unix.CPUSet{})

// allocatesOn reports false if an inherited memory policy or the cpuset sends allocations to other nodes.
func allocatesOn(node int) bool {
	const memsAllowed = 4                             // MPOL_F_MEMS_ALLOWED
	nodes := func(flags uintptr) (mask unix.CPUSet) { // empty for the default policy, and if the call is forbidden
		_, _, _ = unix.Syscall6(unix.SYS_GET_MEMPOLICY, 0, uintptr(unsafe.Pointer(&mask)), maskBits, 0, flags, 0)
		return mask
	}
	policy, allowed := nodes(0), nodes(memsAllowed)
	policy.Clear(node)
	return policy.Count() == 0 && (allowed.Count() == 0 || allowed.IsSet(node))
}

func migratePages(node int) error {
	var from, to unix.CPUSet
	for other := range machineTopology() {
		from.Set(other)
	}
	from.Clear(node)
	to.Set(node)
	_, _, errno := unix.Syscall6(unix.SYS_MIGRATE_PAGES, 0, maskBits, uintptr(unsafe.Pointer(&from)), uintptr(unsafe.Pointer(&to)), 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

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
