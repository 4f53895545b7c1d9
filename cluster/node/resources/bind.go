package resources

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strconv"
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
