//go:build ondemand

package dynamo

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// checkRepeats requires that repeated prompts return to their rank. Chance would return one in three at most.
func (s *site) checkRepeats() {
	s.Helper()
	var prompts [][]uint32
	var first []string
	for i := range 20 {
		prompts = append(prompts, s.prompt(12))
		rank, err := s.complete(prompts[i])
		must(s.T, err)
		first = append(first, rank)
	}
	time.Sleep(2 * time.Second)
	for i, prompt := range prompts {
		rank, err := s.complete(prompt)
		must(s.T, err)
		must(s.T, expect(fmt.Sprint("the rank of prompt ", i), rank, first[i]))
	}
	if slices.Sort(first); len(slices.Compact(first)) < 2 {
		s.Fatalf("all prompts went to %s", first[0])
	}
}

// during sends requests while action runs and for some seconds more. It returns how long after its start the last one failed.
func (s *site) during(action func()) (failed int, last time.Duration) {
	began, stop, stopped := time.Now(), make(chan struct{}), make(chan struct{})
	tokens := s.prompt(2)
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
			}
			if _, err := s.complete(tokens); err != nil {
				failed, last = failed+1, time.Since(began)
			}
		}
	}()
	func() {
		defer close(stop)
		action()
		time.Sleep(5 * time.Second)
	}()
	<-stopped
	return failed, last
}

func (s *site) failsNothing(what string, action func()) {
	s.Helper()
	if failed, _ := s.during(action); failed > 0 {
		s.Errorf("%s: %d requests failed", what, failed)
	}
}

func TestRealDiscovery(t *testing.T) {
	for _, backend := range []string{"file", "etcd", "kubernetes"} {
		t.Run(backend, func(t *testing.T) {
			s := newSite(t, backend, 16)
			s.startCluster()
			s.mocker("worker0", 1, "")
			s.mocker("worker1", 1, "")
			a, b := s.startQueryServer("a", s.servers), s.startQueryServer("b", s.servers)
			s.startFrontend()
			awaitActive(t, s.index, 4)
			s.checkRepeats()

			// Dynamo cancels the queries that await a response from an instance whose record goes, as it must in Kubernetes. This client has one at most.
			failed, _ := s.during(func() { a.Stop(); s.startQueryServer("a2", s.servers) })
			if t.Logf("a restarted query server failed %d requests", failed); failed > 1 || failed > 0 && backend != "kubernetes" {
				t.Error("only one can have been in flight")
			}
			failed, last := s.during(func() { b.Kill() })
			t.Logf("a killed query server failed %d requests, the last after %v", failed, last)
			if last > 3*time.Second {
				t.Error("that is more than 3 s")
			}
			s.checkRepeats()
		})
	}
}

func TestRealFailures(t *testing.T) {
	s := newSite(t, "file", 16)
	s.startCluster()
	s.mocker("worker0", 1, "")
	worker := s.mocker("worker1", 1, "")
	a := s.startQueryServer("a", s.servers)
	s.startQueryServer("b", s.servers)
	s.startFrontend()
	awaitActive(t, s.index, 4)

	s.failsNothing("restart of each node", func() {
		for i, n := range s.nodes {
			n.Stop()
			s.launcher.Seed = ""
			s.nodes[i] = s.startMember(n.Name, "--listen", strings.TrimPrefix(n.URL, "http://"))
			must(t, s.nodes[i].AwaitHTTP(t.Context(), n.URL+"/ready"))
			awaitActive(t, s.index, 4)
		}
	})
	s.failsNothing("kill of a node", func() { s.nodes[0].Kill() })
	failed, last := s.during(func() { must(t, a.Signal(syscall.SIGSTOP)) })
	t.Logf("a paused query server failed %d requests, the last after %v", failed, last)
	s.failsNothing("return of a paused query server", func() { must(t, a.Signal(syscall.SIGCONT)) })

	worker.Kill()
	awaitActive(t, s.index, 2)
	s.mocker("worker2", 1, "")
	awaitActive(t, s.index, 4)
	s.checkRepeats()
	s.failsNothing("kill of all nodes", func() { s.nodes[1].Kill(); s.nodes[2].Kill() })
}

// Each of Dynamo's frontends has a query server at the same loopback address. The death of another one fails nothing.
func TestRealSidecars(t *testing.T) {
	s := newSite(t, "file", 16)
	s.mocker("workers", 2, "")
	own := s.startQueryServer("own", "")
	address, _, _ := strings.Cut(own.target, "/")
	other := s.run("other", []string{"DYN_TCP_RPC_PORT=" + strings.TrimPrefix(address, "127.0.0.1:")},
		"unshare", "--net", "sh", "-c", `ip link set lo up && exec "$0" dynamo`, *ourBinary)
	s.startFrontend()
	awaitAnnounced(t, s.dir+"/store", own.target, own.target)
	s.checkRepeats()
	s.failsNothing("kill of the other query server", func() { other.Kill() })
}

func TestRealPrefillAndDecode(t *testing.T) {
	s := newSite(t, "file", 16)
	s.mocker("prefill", 2, "--disaggregation-mode prefill")
	s.mocker("decode", 1, "--disaggregation-mode decode")
	s.startQueryServer("a", "")
	s.startFrontend()
	time.Sleep(3 * time.Second)
	s.checkRepeats()
}

// Events go straight to the nodes, which divide them.
func TestRealClusterDividesTheEvents(t *testing.T) {
	const workers = 64
	s := newSite(t, "file", 16)
	s.startCluster()
	nodes := append(slices.Clone(s.nodes), s.startMember("n3"))
	s.startQueryServer("a", s.servers)
	var fleet []*mockWorker
	for id := range uint64(workers) {
		fleet = append(fleet, newWorker(t, s.dir+"/store", "dynamo", mockdynamo.Identity{Worker: 1 + id, Publisher: 1000 + id}))
	}
	awaitActive(t, s.index, workers)
	received := func() (each []float64, sum float64) {
		for _, n := range nodes {
			var metrics []byte
			must(t, connect(t, n.URL).Get(t.Context(), "/metrics", nil, &metrics))
			bytes, err := strconv.ParseFloat(string(regexp.MustCompile(`(?m)^kvcluster_ingest_bytes_total (.*)$`).FindSubmatch(metrics)[1]), 64)
			must(t, err)
			each, sum = append(each, bytes), sum+bytes
		}
		return each, sum
	}
	prompt := uint64(0)
	await(t, "no node receives more than 30 % of the bytes", func() error {
		before, sumBefore := received()
		for _, w := range fleet {
			prompt++
			w.publish(store(prompt, 0, 100))
		}
		time.Sleep(time.Second)
		shares, sum := received()
		for i := range shares {
			shares[i] = (shares[i] - before[i]) / (sum - sumBefore)
		}
		if !(slices.Max(shares) <= 0.3) {
			return fmt.Errorf("shares %.2f", shares)
		}
		t.Logf("shares %.2f", shares)
		return nil
	})
}

// servedIndexer starts Dynamo's own, and returns its target.
func (s *site) servedIndexer() (target string) {
	s.startTheirs("router")
	await(s.T, "Dynamo's indexer is announced", func() error {
		paths, _ := filepath.Glob(s.dir + "/store/v1/instances/*kv%5Findexer%5Fquery*")
		for _, path := range paths {
			record, _ := os.ReadFile(path)
			if target = gjson.GetBytes(record, "transport.tcp").Str; strings.HasSuffix(target, "/kv_indexer_query") {
				return nil
			}
		}
		return os.ErrNotExist
	})
	return target
}

// All scores equal those of Dynamo's indexer, while the caches evict.
func TestRealScores(t *testing.T) {
	for name, c := range map[string]struct {
		blockSize int
		flags     string
	}{"host-tier": {16, "--num-host-blocks 1024"}, "page-size-1": {1, "--engine-type sglang"}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "file", c.blockSize)
			s.startCluster()
			s.mocker("workers", 3, c.flags)
			lossyNode := startNode(t, 0.2)
			cluster, lossy, theirs := s.startQueryServer("a", s.servers), s.startQueryServer("lossy", lossyNode), s.servedIndexer()
			s.startFrontend()
			awaitActive(t, s.index, 6)

			prompts := [][]uint32{s.prompt(4), s.prompt(4), s.prompt(4)}
			traffic := func(n int) {
				for range n {
					base := prompts[len(prompts)-1-s.rnd.IntN(min(len(prompts), 40))]
					prompts = append(prompts, slices.Concat(base[:s.rnd.IntN(min(len(base), 20*c.blockSize))], s.prompt(5+s.rnd.IntN(50))))
					_, err := s.complete(prompts[len(prompts)-1])
					must(t, err)
				}
			}
			compare := func(when string, ours queryServer) {
				var tiers map[string]int
				var evicted int
				await(t, when, func() error {
					tiers, evicted = map[string]int{}, 0
					for i, tokens := range prompts {
						hashes := blockhash.Content{Tokens: tokens, BlockSize: c.blockSize, Window: c.blockSize}.AppendLocals(nil, blockhash.Seed)
						got, want := ask(t, ours.target, model, hashes), ask(t, theirs, model, hashes)
						if !maps.Equal(got, want) {
							return fmt.Errorf("prompt %d: got %v, want %v", i, got, want)
						}
						best := 0
						for key, blocks := range want {
							if tiers[key.Tier]++; key.Tier == "device" {
								best = max(best, blocks)
							}
						}
						if best < len(hashes)-1 {
							evicted++
						}
					}
					return nil
				})
				t.Logf("%s: %d prompts are equal, %d of them partly evicted; scores by tier: %v", when, len(prompts), evicted, tiers)
				if evicted == 0 || tiers["device"] == 0 {
					t.Error("the comparison proves nothing")
				}
			}

			traffic(250)
			compare("live", cluster)
			compare("with a fifth of the messages lost", lossy)
			compare("after a late start", s.startQueryServer("late", ""))
			s.nodes[1].Kill()
			traffic(100)
			compare("after a kill", cluster)
			s.startMember("n3")
			traffic(100)
			awaitActive(t, s.index, 6)
			compare("after a join", cluster)
			compare("with a fifth of the messages lost", lossy)
			var gaps uint64
			for _, l := range ranks(t, connect(t, lossyNode)) {
				gaps += l.Stats().Gaps
			}
			if t.Logf("%d gaps were recovered", gaps); gaps == 0 {
				t.Error("no message was lost")
			}
		})
	}
}
