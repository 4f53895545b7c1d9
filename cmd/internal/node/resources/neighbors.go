package resources

import (
	"os"
	"sync"
	"time"
)

const (
	// chargeEvery limits the reads of the cgroup's statistics.
	chargeEvery = 100 * time.Millisecond
	// yieldEvery is the time in which others can take at most a quarter of a node's memory. Their spike passes, but
	// dropped blocks do not return.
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
}

// Others returns the bytes that other processes, files in tmpfs and the kernel take of this process's cgroup limit.
func Others() uint64 { return neighbors.current().others }

func (n *neighborhood) current() charge {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.read) >= chargeEvery {
		n.charge = readCharge(os.DirFS("/"), currentLimits())
		n.read = time.Now()
	}
	return n.charge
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
	kept := max(n.peaks[0], n.peaks[1]) / 4 * 3
	return min(budget, max(n.charge.left, kept/7*8)) // a node fills seven eighths
}

// measure returns the budget that applies now and the usage, and fits the garbage collector to both.
func measure() (budget uint64, u usage) {
	u = readUsage()
	u.resident += neighbors.current().swapped
	budget = neighbors.reduce(Budget(), u.outside()+u.heap(), time.Now())
	limitHeap(budget, u)
	return budget, u
}
