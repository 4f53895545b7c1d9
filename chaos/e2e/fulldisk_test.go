package e2e

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// withMounts runs fn where it can mount file systems: in this process if that is permitted, and otherwise in
// a child process with its own user and mount namespaces.
func withMounts(t *testing.T, fn func()) {
	t.Helper()
	const inside = "KVCLUSTER_TEST_MOUNTS"
	probe := t.TempDir()
	err := unix.Mount("tmpfs", probe, "tmpfs", 0, "size=64k")
	if err == nil {
		if err := unix.Unmount(probe, unix.MNT_DETACH); err != nil {
			t.Fatal(err)
		}
		fn()
		return
	}
	const refused = "mounts are refused: "
	if os.Getenv(inside) != "" {
		t.Fatalf("%s%v", refused, err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
	}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	err = runChild(cmd)
	out := output.Bytes()
	switch {
	case err == nil && !bytes.Contains(out, []byte("--- PASS: "+t.Name())):
		t.Fatalf("it did not run in a namespace of its own:\n%s", out)
	case err != nil && (cmd.ProcessState == nil || bytes.Contains(out, []byte(refused))):
		// The tests of cluster/disk also cover this behavior, with a file system that only reports being full.
		t.Logf("nothing was tested: this machine allows neither mounts (not root) nor user namespaces with mounts: %v", err)
	case err != nil:
		t.Fatalf("in a namespace of its own: %v\n%s", err, out)
	}
}

// tinyDisk is a tmpfs that a test can resize.
type tinyDisk struct {
	t   *testing.T
	dir string
}

func newTinyDisk(t *testing.T, dir, size string) *tinyDisk {
	t.Helper()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return &tinyDisk{t, dir}
}

// setFree resizes the disk so that the given number of bytes is free.
func (d *tinyDisk) setFree(free int64) {
	d.t.Helper()
	var st unix.Statfs_t
	if err := unix.Statfs(d.dir, &st); err != nil {
		d.t.Fatal(err)
	}
	used := int64(st.Blocks-st.Bfree) * st.Bsize
	d.remount(0, fmt.Sprintf("size=%d", used+free))
}

func (d *tinyDisk) remount(flags uintptr, options string) {
	d.t.Helper()
	if err := unix.Mount("", d.dir, "", unix.MS_REMOUNT|flags, options); err != nil {
		d.t.Fatal(err)
	}
}

// diskOf returns whether a node reports low disk space, and the leader that it sees.
func diskOf(t *testing.T, url string) (low bool, leader string) {
	t.Helper()
	var s api.Status
	if status, body := call(t, "GET", url+"/status", nil, &s); status != 200 {
		t.Fatalf("/status: HTTP %d %s", status, body)
	}
	return s.Cluster.Disk.Low, s.Cluster.Leader
}

// The leader's disk fills up. It transfers leadership and reports the condition in its log, status and
// metrics. Once it can write nothing, the other nodes commit without it and respond completely. When space is
// freed, it recovers without an operator.
func TestClusterFullDisk(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	withMounts(t, func() {
		c := &processes{tb: t, dir: t.TempDir(), nodes: map[string]*nodeProcess{}}
		bin, err := buildOnce()
		if err != nil {
			t.Fatal(err)
		}
		c.bin = bin
		disk := newTinyDisk(t, filepath.Join(c.dir, "n1"), "800m")
		t.Cleanup(c.stop)
		c.start("n1")
		c.start("n2")
		c.start("n3")
		c.awaitBalanced(3)
		x := startTraffic(t, c, requests(60), 60)
		x.settle()
		n1, n2 := c.nodes["n1"], c.nodes["n2"]
		if low, leader := diskOf(t, n1.url); low || leader != "n1" {
			t.Fatalf("at the beginning: low %v, leader %s", low, leader)
		}

		fired := expectAlerts(t, []string{n1.url}, "KVClusterDiskNearlyFull")
		disk.setFree(100 << 20)
		await(t, 20*time.Second, func() string {
			low, leader := diskOf(t, n1.url)
			if !low || leader == "n1" || leader == "" {
				return fmt.Sprintf("little space: low %v, leader %q", low, leader)
			}
			return ""
		})
		fired()
		if raw, _ := os.ReadFile(n1.log); !bytes.Contains(raw, []byte("disk space is low")) {
			t.Error("the log does not say that the disk is low")
		}
		if code, output := c.runCommand("status", "--server", n1.url); code != 0 || !strings.Contains(output, "disk is nearly full") {
			t.Errorf("status: exit code %d, %s", code, output)
		}
		x.checkAllNodes("little space")
		disk.setFree(60 << 20)
		c.expectFailure("a snapshot in Raft's space", 1, []string{"reserved for Raft"}, "snapshot", "--server", n1.url)

		fired = expectAlerts(t, []string{n1.url}, "KVClusterDiskFull")
		disk.setFree(0)
		fired()
		if problem := lacksProblem(t, n1.url, "disk_full", "free disk space"); problem != "" {
			t.Error(problem)
		}
		for i := range 20 { // more entries than fit in n1's log file
			id := fmt.Sprintf("late-%d", i)
			if code, output := c.runCommand("register", id, "tcp://"+closedPort(t), "--model", "late"+strings.Repeat("x", 200), "--block-size", "16", "--server", n2.url); code != 0 {
				t.Fatalf("register %s with the disk of one node full: exit code %d, %s", id, code, output)
			}
		}
		await(t, 30*time.Second, func() string {
			if code, output := c.runCommand("members", "--server", n2.url); code != 0 || !strings.Contains(output, "n1 is stuck: it does not apply the Raft log: its disk is full") {
				return fmt.Sprintf("members: exit code %d, %s", code, output)
			}
			return ""
		})
		if committed, applied := metricAt(t, n2.url, "kvcluster_raft_commit_index"), metricAt(t, n1.url, "kvcluster_raft_applied_index"); applied >= committed {
			t.Errorf("%s cannot fire: n1 applied entry %v, n2 committed %v", "KVClusterLogLags", applied, committed)
		}
		c.expectFailure("a snapshot on a full disk", 1, []string{"no space"}, "snapshot", "--server", n1.url)
		select {
		case err := <-n1.Ended():
			t.Fatalf("n1 ended: %v\n%s", err, lastLines(n1.log, 20))
		default:
		}
		for name, p := range c.nodes {
			if name == "n1" {
				continue // it may be behind, and then marks its responses
			}
			for i := range 12 {
				await(t, 30*time.Second, func() string {
					diff, marked := x.compareOne(p.url, i*5)
					if diff != "" && marked == "" {
						t.Fatalf("full disk at n1, %s, request %d: %s", name, i*5, diff)
					}
					return marked
				})
			}
		}
		// A node that starts on the full disk reports the cause.
		c.expectFailure("a node on a full disk", 1, []string{"No space is left", filepath.Join(c.dir, "n1", "other"), "Free disk space"},
			"join", c.seed, "--name", "other", "--data", filepath.Join(c.dir, "n1", "other"), "--listen", "127.0.0.1:0",
			"--gossip", closedPort(t), "--raft", closedPort(t), "--link", closedPort(t))

		disk.setFree(800 << 20)
		await(t, 30*time.Second, func() string {
			if low, _ := diskOf(t, n1.url); low {
				return "n1 does not see that there is room again"
			}
			return ""
		})
		c.awaitBalanced(3)
		x.checkAllNodes("room again")
		await(t, 30*time.Second, func() string {
			if _, output := c.runCommand("members", "--server", n2.url); strings.Contains(output, "stuck") {
				return output
			}
			return ""
		})
		if code, output := c.runCommand("snapshot", "--server", n1.url); code != 0 {
			t.Errorf("snapshot: exit code %d, %s", code, output)
		}

		// The kernel has remounted the disk read-only.
		c.kill("n1")
		disk.remount(unix.MS_RDONLY, "")
		c.expectFailure("a read-only disk", 1, []string{"read-only", filepath.Join(c.dir, "n1"), "write permission"},
			"serve", "--name", "n1", "--data", filepath.Join(c.dir, "n1"), "--listen", "127.0.0.1:0")
		x.checkAllNodes("read-only disk at n1")
		disk.remount(0, "")
		c.start("n1")
		c.awaitBalanced(3)
		x.checkAllNodes("afterwards")
		for i := range 20 {
			if code, output := c.runCommand("unregister", fmt.Sprintf("late-%d", i), "--model", "late"+strings.Repeat("x", 200), "--server", c.anyURL()); code != 0 {
				t.Errorf("unregister: exit code %d, %s", code, output)
			}
		}
	})
}
