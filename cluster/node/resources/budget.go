package resources

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/router/quota"
)

var processBudget struct {
	sync.Mutex
	set, available uint64
	read           time.Time // of available and limits
	limits         []cgroupLimit
	ofMachine      bool // no cgroup's limit is below the machine's memory
	halved         bool // see ShareWithFiles
}

// SetBudget limits Budget; 0 removes that limit.
func SetBudget(bytes uint64) {
	processBudget.Lock()
	defer processBudget.Unlock()
	processBudget.set, processBudget.read = bytes, time.Time{} // the process may just have been bound to a socket
}

// Budget returns the bytes that this process may use: the least of the machine's memory, the cgroup's limit and
// SetBudget's. It follows a resized container within two seconds.
func Budget() uint64 {
	b := &processBudget
	b.Lock()
	defer b.Unlock()
	if time.Since(b.read) >= 1500*time.Millisecond {
		b.limits = cgroupLimits(os.DirFS("/"))
		machine := machineMemory()
		b.available = min(machine, cmp.Or(lowest(b.limits), unlimited))
		b.ofMachine = b.available == machine
		b.read = time.Now()
	}
	if b.halved && b.set == 0 {
		return b.available / 2
	}
	return min(b.available, cmp.Or(b.set, unlimited))
}

// currentLimits returns those that Budget has read. ofMachine is true if neither they nor SetBudget have assigned
// this process a part of the machine, so that it gets what the others leave.
func currentLimits() (_ []cgroupLimit, ofMachine bool) {
	b := &processBudget
	b.Lock()
	defer b.Unlock()
	return b.limits, b.ofMachine && b.set == 0
}

// ShareWithFiles halves the default budget if a directory is in memory, and reports that. A snapshot grows faster
// than a full node could make room for it.
func ShareWithFiles(dir string) (inMemory bool) {
	var info unix.Statfs_t
	for unix.Statfs(dir, &info) != nil && dir != filepath.Dir(dir) { // it may not exist yet
		dir = filepath.Dir(dir)
	}
	processBudget.Lock()
	defer processBudget.Unlock()
	processBudget.halved = info.Type == unix.TMPFS_MAGIC || info.Type == unix.RAMFS_MAGIC
	return processBudget.halved
}

// machineMemory counts only the socket of a process that is bound to one.
func machineMemory() uint64 {
	if socket := CurrentBinding().Memory; socket > 0 {
		return socket
	}
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return unlimited
	}
	return uint64(info.Totalram) * uint64(info.Unit)
}

// Process measures this process for a node's memory budget. It is safe for concurrent use.
type Process struct {
	mu          sync.Mutex
	peak        uint64 // the most memory outside the Go runtime so far
	noHugePages bool   // this Process has disabled them
}

// Memory returns what others leave of Budget, and the memory that the process needs apart from requests. It also fits their share, the
// garbage collector and the use of huge pages to the rest.
func (p *Process) Memory() (budget, needed uint64) {
	budget, u := measure()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peak = max(p.peak, u.outside())
	p.allowHugePages(affordsHugePages(budget, u.outside(), p.peak))
	needed = u.outside() + u.heap()
	quota.Temporary.Follow(budget, needed)
	return budget, needed
}

// affordsHugePages reports whether the kernel may merge pages into huge ones. That makes the free pages between them
// resident again, so it must stop near the budget, and after much memory was returned.
func affordsHugePages(budget, used, peak uint64) bool {
	return used < budget/3*2 && peak-used < budget/16
}

func (p *Process) allowHugePages(allow bool) {
	switch {
	case allow && p.noHugePages:
		p.noHugePages = unix.Prctl(unix.PR_SET_THP_DISABLE, 0, 0, 0, 0) != nil
	case !allow && !p.noHugePages:
		inherited, _ := unix.PrctlRetInt(unix.PR_GET_THP_DISABLE, 0, 0, 0, 0)
		p.noHugePages = inherited == 0 && unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) == nil
	}
}

// Reclaim collects the garbage and returns it to the operating system, unless the heap is too small to matter.
func (*Process) Reclaim() {
	if readUsage().runtime > Budget()/16 {
		debug.FreeOSMemory()
	}
}
