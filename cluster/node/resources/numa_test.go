package resources

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"
)

func setOf(cpus ...int) (set unix.CPUSet) {
	for _, cpu := range cpus {
		set.Set(cpu)
	}
	return set
}

func TestTwoSocketsAndPlainMemory(t *testing.T) {
	root := fstest.MapFS{numaNodesDir + "/node1/meminfo": {Data: []byte("Node 1 MemTotal:   2048 kB\nNode 1 MemFree: 1 kB\n")}}
	for _, name := range []string{"node0/cpu0", "node0/cpu2", "node1/cpu1", "node1/cpu130", "node2/cpulist"} {
		root[numaNodesDir+"/"+name] = &fstest.MapFile{}
	}
	top, all := readTopology(root), setOf(0, 1, 2, 130)
	if nodes := top.nodesOf(all); !slices.Equal(nodes, []int{0, 1}) || readNUMAMemory(root, 1) != 2<<20 || readNUMAMemory(root, 0) != 0 {
		t.Errorf("nodes %v with %d and %d bytes", nodes, readNUMAMemory(root, 0), readNUMAMemory(root, 1))
	}
	for _, c := range []struct {
		node          int
		allowed       unix.CPUSet
		lanes         []int
		conflict, err string
	}{
		{1, all, []int{130}, "", "<nil>"},
		{1, all, []int{1, 2}, "CPU 2 of --cpus", "<nil>"},
		{2, all, nil, "", "one of [0 1]"},
		{1, setOf(2), nil, "", "one of [0]"},
	} {
		conflict, err := top.check(c.node, c.allowed, c.lanes)
		if (conflict == "") != (c.conflict == "") || !strings.Contains(conflict, c.conflict) || !strings.Contains(fmt.Sprint(err), c.err) {
			t.Errorf("node %d, lanes on %v: %q, %v", c.node, c.lanes, conflict, err)
		}
	}
}

func TestEveryThreadIsConfined(t *testing.T) {
	all, first := affinity(0), 0
	for !all.IsSet(first) {
		first++
	}
	for _, cpus := range []unix.CPUSet{setOf(first), all} { // a narrower affinity is kept
		if _, err := confineThreads(cpus); err != nil {
			t.Fatal(err)
		}
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			t.Fatal(err)
		}
		for _, thread := range threads {
			if tid, _ := strconv.Atoi(thread.Name()); affinity(tid) != setOf(first) {
				t.Errorf("thread %d may run on %x", tid, affinity(tid))
			}
		}
	}
	if _, err := confineThreads(unix.CPUSet{}); err == nil {
		t.Error("no error for a node without usable CPUs")
	}
}
