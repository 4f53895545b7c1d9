package resources

import (
	"io/fs"
	"os"
	"sync"
	"time"
)

const (
	// chargeEvery limits the reads of the cgroup's statistics.
	chargeEvery = 100 * time.Millisecond
	// yieldEvery is how long others can borrow half of a node's reserve, and the time in which they can take at most
	// a quarter of its memory. Their spike passes, but dropped blocks do not return.
	yieldEvery = time.Minute
)

var neighbors neighborhood

// neighborhood follows those who share a limit with this process.
type neighborhood struct {
	mu     sync.Mutex
	charge charge
	read   time.Time // of charge
	peaks  [2]uint64 // of the needed memory, since turned and in the period before
	turned time.Time
	// ample is a budget with some headroom, and ampleAt the last time that the others left that much.
	ample   uint64
	ampleAt time.Time
	// most is the result of includeMachine; 0 = none. A neighbor on the machine may be an engine that is starting,
	// which is worth more than the index.
	most uint64
}

// Others returns the bytes that other processes, files in tmpfs and the kernel take of this process's cgroup limit,
// or of the machine.
func Others() uint64 { return neighbors.current().others }

func (n *neighborhood) current() charge {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.read) >= chargeEvery {
		limits, ofMachine := currentLimits()
		n.readFrom(os.DirFS("/"), limits, ofMachine)
		n.read = time.Now()
	}
	return n.charge
}

func (n *neighborhood) readFrom(root fs.FS, limits []cgroupLimit, ofMachine bool) {
	n.charge = readCharge(root, limits)
	n.most = 0
	if ofMachine {
		n.most = max(1, n.charge.includeMachine(root))
	}
}

// reduce returns what the others leave of a budget, as of the latest call of current.
func (n *neighborhood) reduce(budget, needed uint64, now time.Time) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	if now.Sub(n.turned) >= yieldEvery {
		n.peaks = [2]uint64{0, n.peaks[0]}
		n.turned = now
	}
	n.peaks[0] = max(n.peaks[0], needed)
	kept := budgetFor(max(n.peaks[0], n.peaks[1]) / 4 * 3)
	left := n.charge.left
	if ample := budgetFor(needed + needed/16); ample <= left {
		n.ample = ample
		n.ampleAt = now
	}
	if now.Sub(n.ampleAt) < yieldEvery { // the other half lets the node give way to a peak that keeps growing
		left = max(left, min(n.ample, budgetFor(left-left/16)))
	}
	if n.most > 0 {
		kept = min(kept, n.most)
	}
	return min(budget, max(left, kept))
}

// budgetFor returns the budget with which a node is full at that size.
func budgetFor(needed uint64) uint64 { return needed / 7 * 8 }

// measure returns the budget that applies now and the usage, and fits the garbage collector to both.
func measure() (budget uint64, u usage) {
	u = readUsage()
	budget = Budget() // first, because it reads the limits
	u.resident += neighbors.current().swapped
	budget = neighbors.reduce(budget, u.outside()+u.heap(), time.Now())
	limitHeap(budget, u)
	return budget, u
}
