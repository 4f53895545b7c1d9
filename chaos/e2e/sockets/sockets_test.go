//go:build ondemand

package sockets

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const (
	startLimit  = time.Minute
	changeLimit = 10 * time.Second
	socketBytes = 1 << 30
	// The guest keeps data directories on tmpfs, so a node leaves half of its socket's memory for snapshots.
	maxBudget = socketBytes / 2
)

func anyStatus(api.Status) bool { return true }

func warns(s api.Status) bool {
	return slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == "numa_unbound" })
}

// startPair starts two nodes as kvcluster@.service does. A release without --per-socket gets the same settings
// one by one, so that its placement is checked too.
func startPair(t *testing.T) (nodes [2]node) {
	help, err := exec.Command("kvcluster", "serve", "--help").Output()
	must(t, err)
	data := t.TempDir()
	for i := range nodes {
		own := "--per-socket --name host --data " + data
		if !strings.Contains(string(help), "--per-socket") {
			own = fmt.Sprintf("--name host-%d --data %s --listen 127.0.0.1:%d --gossip 127.0.0.1:%d --raft 127.0.0.1:%d --link 127.0.0.1:%d",
				i, t.TempDir(), 8090+10*i, 7946+10*i, 7947+10*i, 7948+10*i)
		}
		p := start(t, fmt.Sprintf("serve --seeds 127.0.0.1,127.0.0.1:7956 --partitions 8 --detection 20s --numa-node %d %s", i, own))
		nodes[i] = node{p, fmt.Sprint("http://127.0.0.1:", 8090+10*i)}
	}
	for _, n := range nodes {
		n.await(t, startLimit, func(s api.Status) bool { return s.Cluster.Alive == 2 })
	}
	return nodes
}

// runsOn expects exactly these affinities among the threads, in sorted order.
func (n node) runsOn(lists ...string) error {
	if got := n.threads(); !slices.Equal(slices.Sorted(maps.Keys(got)), lists) {
		return fmt.Errorf("threads by allowed CPUs: %v, want %v", got, lists)
	}
	return nil
}

func (n node) expectLocalPages(t *testing.T, socket int) {
	local, all := n.privatePages(t, socket)
	t.Logf("%d of %d private pages are local; threads by allowed CPUs: %v", local, all, n.threads())
	if all == 0 || 100*local < 95*all {
		t.Error("fewer than 95 % of the private pages are local")
	}
}

func TestOneNodePerSocket(t *testing.T) {
	nodes := startPair(t)
	load := start(t, "mock -n 4 --requests 50 --repeat -1 --buffer 200 --max-block-rate 3000 --quiet --register "+nodes[0].url)
	query := `{"model_name":"mock","token_ids":[` + strings.Repeat("1,", 4095) + `1]}`
	for socket, n := range nodes {
		t.Run(fmt.Sprint("socket ", socket), func(t *testing.T) {
			s := n.await(t, startLimit, func(s api.Status) bool { return s.Index.Held.Total() >= 5000 })
			for range 5 {
				r, err := web.Post(n.url+"/query", "application/json", strings.NewReader(query))
				must(t, err)
				r.Body.Close()
				if r.StatusCode != 200 {
					t.Fatalf("query: %s", r.Status)
				}
			}
			n.expectLocalPages(t, socket)
			must(t, n.runsOn(fmt.Sprint(2*socket), fmt.Sprint(2*socket, "-", 2*socket+1)))
			p := s.Process
			if p.NUMANode == nil || *p.NUMANode != socket || warns(s) {
				t.Errorf("status does not show the socket: %+v", p)
			}
			if p.CPUs != 2 || p.Loops != 1 || len(s.Index.Lanes) != 1 {
				t.Errorf("not sized for the socket: %d lanes, %+v", len(s.Index.Lanes), p)
			}
			if budget := n.budget(t); budget < maxBudget/2 || budget > maxBudget {
				t.Errorf("a memory budget of %.0f bytes on a socket with %d, want %d to %d", budget, socketBytes, maxBudget/2, maxBudget)
			}
		})
	}
	load.Kill()

	t.Run("changed cpuset", func(t *testing.T) {
		n := nodes[1]
		for _, step := range []struct {
			cpuset  string
			threads []string
			pinned  []int
		}{
			{"0,3", []string{"3"}, []int{3}},
			{"0-1", []string{"0-1"}, nil},
			{"0-3", []string{"2", "2-3"}, []int{2}},
		} {
			n.setCpuset(t, "cpus", step.cpuset)
			eventually(t, changeLimit, func() error { return n.runsOn(step.threads...) })
			n.await(t, changeLimit, func(s api.Status) bool {
				return slices.Equal(s.Process.PinnedCPUs, step.pinned) && warns(s) == (step.pinned == nil)
			})
		}
		n.expectLocalPages(t, 1)
		n.setCpuset(t, "mems", "0")
		n.await(t, changeLimit, warns)
	})
}

func TestStatusOfAnUnboundNode(t *testing.T) {
	for flags, want := range map[string]string{"": "spans 2 NUMA nodes", "--cpus 0 --numa-node 1": "CPU 0 of --cpus"} {
		n := node{start(t, "serve "+flags), "http://127.0.0.1:8090"}
		n.await(t, startLimit, anyStatus)
		if out, err := exec.Command("kvcluster", "status", "--details", "--server", n.url).CombinedOutput(); !strings.Contains(string(out), want) {
			t.Errorf("serve %s: status lacks %q: %v\n%s", flags, want, err, out)
		}
		n.Kill()
	}
}
