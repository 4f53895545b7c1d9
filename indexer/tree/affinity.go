package tree

import (
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// repinInterval bounds the time for which a changed cpuset leaves the lanes unpinned. The kernel does not
// announce such a change.
const repinInterval = time.Second

// keepPinned pins the lanes again after their affinity was overwritten, until stop is called. cpus are their
// first CPUs. Its goroutine is not locked to a thread, so it sees the affinity of the process.
func (x *Index) keepPinned(cpus []int) (stop func()) {
	stopped, last := make(chan struct{}), affinity()
	go func() {
		tick := time.NewTicker(repinInterval)
		defer tick.Stop()
		for {
			select {
			case <-stopped:
				return
			case <-tick.C:
			}
			allowed := affinity()
			if len(x.cfg.CPUs) == 0 && !slices.Equal(allowed, last) {
				cpus, last = x.cfg.chooseAgain(cpus, allowed), allowed
			}
			for i, t := range x.threads {
				if i < len(cpus) && setAffinity(t.tid, cpus[i]) == nil {
					t.cpu.Store(int32(cpus[i]))
				} else if setAffinity(t.tid, allowed...) == nil {
					t.cpu.Store(-1)
				}
			}
		}
	}()
	return func() { stopped <- struct{}{} }
}

// chooseAgain returns the lanes' CPUs among allowed. It stays on the NUMA node of their former CPUs if it can,
// because their memory is there.
func (c *Config) chooseAgain(former, allowed []int) []int {
	m, err := readMachine(c.System, allowed)
	if err != nil {
		return nil
	}
	if len(former) > 0 {
		if cpus := m.order(m.nodes[former[0]]); len(cpus) > 0 {
			return cpus
		}
	}
	return m.order(c.NUMANode)
}

// pin restricts the calling thread, which is locked to the lane, to one CPU, and names it for top and perf.
func (t *thread) pin(cpu int) error {
	t.tid = unix.Gettid()
	if t.tid != os.Getpid() { // the main thread's name is that of the process
		_ = os.WriteFile("/proc/thread-self/comm", []byte("kvcluster-lane"), 0) // a name is optional
	}
	if err := setAffinity(t.tid, cpu); err != nil {
		return fmt.Errorf("pin to CPU %d: %w", cpu, err)
	}
	return nil
}

// affinity returns the CPUs that the calling thread may use, nil if that is not known.
func affinity() (cpus []int) {
	var set unix.CPUSet
	if unix.SchedGetaffinity(0, &set) != nil {
		return nil
	}
	for i := range len(set) * 64 {
		if set.IsSet(i) {
			cpus = append(cpus, i)
		}
	}
	return cpus
}

func setAffinity(tid int, cpus ...int) error {
	var set unix.CPUSet
	for _, cpu := range cpus {
		set.Set(cpu)
	}
	return unix.SchedSetaffinity(tid, &set)
}
