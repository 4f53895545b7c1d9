package limited

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

// reserveCore moves this process, and those that it starts, off one core. It returns a command that runs a program there.
func reserveCore() (wrapper []string, err error) {
	var cores unix.CPUSet
	if err := unix.SchedGetaffinity(0, &cores); err != nil {
		return nil, fmt.Errorf("read the usable cores: %w", err)
	}
	if cores.Count() < 2 {
		return nil, errors.New("the nodes and the load need a core each, and this process may use only one")
	}
	reserved := 0
	for !cores.IsSet(reserved) {
		reserved++
	}
	cores.Clear(reserved)
	for range 2 { // the second pass finds the threads that began during the first
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return nil, err
		}
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			if err := unix.SchedSetaffinity(id, &cores); err != nil && !errors.Is(err, unix.ESRCH) {
				return nil, fmt.Errorf("move thread %d off core %d: %w", id, reserved, err)
			}
		}
	}
	runtime.GOMAXPROCS(cores.Count())
	return []string{"taskset", "--cpu-list", strconv.Itoa(reserved)}, nil
}
