//go:build ondemand

package sockets

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestMain(m *testing.M) {
	guest := flag.Bool("guest", false, "this is the guest of deploy/sockets.sh")
	flag.Parse()
	if !*guest {
		log.Fatal("these tests change cgroups, so run them with make test-sockets")
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, limit time.Duration, check func() error) {
	t.Helper()
	err := check()
	for deadline := time.Now().Add(limit); err != nil && time.Now().Before(deadline); err = check() {
		time.Sleep(500 * time.Millisecond)
	}
	must(t, err)
}

func start(t *testing.T, args string) *rig.Process {
	l := rig.Launcher{Command: []string{"kvcluster"}, Dir: t.TempDir()}
	p, err := l.Run("kvcluster", strings.Fields(args)...)
	must(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("%s:\n%s", args, rig.LastLines(p.Log, 5))
		}
	})
	return p
}

type node struct {
	*rig.Process
	url string
}

var web = http.Client{Timeout: time.Minute}

// await waits until the node is ready with a status that ok accepts.
func (n node) await(t *testing.T, limit time.Duration, ok func(api.Status) bool) (s api.Status) {
	t.Helper()
	eventually(t, limit, func() error {
		must(t, n.Failure())
		r, err := web.Get(n.url + "/status")
		if err != nil {
			return err
		}
		defer r.Body.Close()
		s = api.Status{}
		if err := json.NewDecoder(r.Body).Decode(&s); err != nil || !s.Ready || !ok(s) {
			return fmt.Errorf("process %+v, blocks %v, problems %v, error %v", s.Process, s.Index.Held, s.Problems, err)
		}
		return nil
	})
	return s
}

func (n node) budget(t *testing.T) (bytes float64) {
	r, err := web.Get(n.url + "/metrics")
	must(t, err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	must(t, err)
	_, value, _ := strings.Cut(string(text), "\nkvcluster_memory_budget_bytes ")
	_, err = fmt.Sscan(value, &bytes)
	must(t, err)
	return bytes
}

var allowedCPUs = regexp.MustCompile(`Cpus_allowed_list:\s*(\S+)`)

// threads counts the threads by the CPUs on which they may run.
func (n node) threads() map[string]int {
	count := map[string]int{}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", n.PID()))
	for _, file := range files {
		text, _ := os.ReadFile(file) // the thread may have exited
		if m := allowedCPUs.FindSubmatch(text); m != nil {
			count[string(m[1])]++
		}
	}
	return count
}

// privatePages counts the anonymous pages, and those of them that are certainly on a socket. The kernel does not
// say which pages of a file's mapping are private copies, so these count as remote as far as possible.
func (n node) privatePages(t *testing.T, socket int) (local, all int) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/numa_maps", n.PID()))
	must(t, err)
	for line := range strings.Lines(string(text)) {
		pages := map[string]int{}
		for _, field := range strings.Fields(line) {
			name, value, _ := strings.Cut(field, "=")
			pages[name], _ = strconv.Atoi(value)
		}
		all += pages["anon"]
		local += max(0, pages["anon"]-pages[fmt.Sprint("N", 1-socket)])
	}
	return local, all
}

// setCpuset puts the node into a cgroup of its own, and writes one of its cpuset files.
func (n node) setCpuset(t *testing.T, file, list string) {
	dir := fmt.Sprint("/sys/fs/cgroup/", n.PID())
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(dir+"/cpuset."+file, []byte(list), 0))
	must(t, os.WriteFile(dir+"/cgroup.procs", fmt.Append(nil, n.PID()), 0))
}
