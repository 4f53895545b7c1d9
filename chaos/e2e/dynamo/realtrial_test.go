//go:build ondemand

package dynamo

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

const (
	theirsHasAll = "Dynamo's indexer receives all queries now."
	oursHasAll   = "kvcluster receives all queries now."
)

// awaitTraffic repeats a dry run until it succeeds, and says who gets the queries.
func (s *site) awaitTraffic(want string, flags ...string) {
	s.Helper()
	await(s.T, want, func() error {
		_, _ = s.complete(s.prompt(1)) // a query server takes a record only after a query
		out, err := s.runSwitch(append(flags, "--dry-run")...)
		must(s.T, err)
		if !strings.Contains(out, want+"\n") {
			time.Sleep(500 * time.Millisecond)
			return fmt.Errorf("got %q", out)
		}
		return nil
	})
}

func (s *site) freePort() string { return strings.TrimPrefix(s.address(), "127.0.0.1:") }

// The manual's commands, in the environment of Dynamo's indexer, which fixes two ports. The frontend has its default flags.
func TestRealVLLMTrial(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.vllm("worker0")
	s.vllm("worker1")
	ports := []string{"DYN_SYSTEM_PORT=" + s.freePort(), "DYN_TCP_RPC_PORT=" + s.freePort()}
	s.dynamo("theirs", "router", "--endpoint dynamo.backend.generate --router-block-size 16 --serve-indexer", ports...)
	s.startFrontend()
	start := func() *rig.Process { return s.run("ours", ports, *ourBinary, "dynamo", "--shadow") }
	count := s.busy(func() {
		for range 10 {
			shadow := start()
			s.awaitTraffic(theirsHasAll)
			shadow.Kill()
		}
		for i := range 10 {
			ours := start()
			if i%2 == 0 { // otherwise it resumes by itself
				s.switchTo("kvcluster")
			}
			s.awaitTraffic(oursHasAll)
			must(t, ours.Signal([]os.Signal{syscall.SIGHUP, syscall.SIGTERM, os.Interrupt}[i%3]))
			must(t, ours.Wait(time.Minute))
		}
		pair := []*rig.Process{start(), start()}
		await(t, "both serve", func() error { return expect("records", len(s.queryRecords()), 2) })
		s.awaitTraffic(oursHasAll)
		rig.StopAll(pair)
		time.Sleep(35 * time.Second) // until the leases of all stopped processes have expired
	})
	t.Log(count)
	must(t, expect("failed requests", count.failed.Load(), 0))
}

// shadowPod starts a shadow. In Kubernetes its readiness follows the chart's probe, and ends before the signal, as in a deletion.
func (s *site) shadowPod(name string) (end func(os.Signal)) {
	env := s.addPod(name)
	setReady := func(ready bool) {
		if s.setReady == nil {
			return
		}
		if err := s.setReady(name, ready); err != nil {
			s.Error(err)
		}
	}
	setReady(false)
	at := s.address()
	p := s.run(name, env, *ourBinary, "dynamo", "--shadow", "--metrics-listen", at)
	ended := make(chan struct{})
	var probing sync.WaitGroup
	probing.Go(func() {
		for {
			select {
			case <-ended:
				return
			case <-time.After(2 * time.Second):
				_, err := send("GET", "", "http://"+at+"/ready?standby=true", nil)
				setReady(err == nil)
			}
		}
	})
	stopProbing := sync.OnceFunc(func() {
		close(ended)
		probing.Wait()
	})
	s.Cleanup(stopProbing)
	return func(signal os.Signal) {
		stopProbing()
		setReady(false)
		must(s.T, p.Signal(signal))
		_ = p.Wait(time.Minute) // a kill is an error
	}
}

func (s *site) recoversWithin(limit time.Duration, what string, action func()) {
	s.Helper()
	failed, last := s.during(action)
	s.Logf("%s: %d requests failed, the last after %v", what, failed, last)
	if last > limit {
		s.Errorf("that is more than %v", limit)
	}
}

// The bounds of the manual's section on the way back.
func TestRealWayBack(t *testing.T) {
	for backend, limits := range map[string]struct{ lastStop, restart time.Duration }{
		"etcd":       {0, 3 * time.Second},
		"file":       {0, 3 * time.Second},
		"kubernetes": {2 * time.Second, 5 * time.Second},
	} {
		t.Run(backend, func(t *testing.T) {
			s := newSite(t, backend, 16)
			s.mocker("worker0", 1, "")
			s.startTheirs("theirs")
			s.startFrontend()
			s.env = append(s.env, "ETCD_LEASE_TTL=5")
			end := s.shadowPod("first")
			s.failsNothing("a killed shadow", func() {
				s.awaitTraffic(theirsHasAll)
				end(os.Kill)
				end = s.shadowPod("second")
			})
			s.switchTo("kvcluster")
			s.recoversWithin(limits.lastStop, "the last stop", func() { end(syscall.SIGHUP) })
			end = s.shadowPod("third")
			s.awaitTraffic(oursHasAll)
			s.recoversWithin(limits.restart, "a restart after a crash", func() {
				end(os.Kill)
				end = s.shadowPod("fourth")
			})
			end(os.Kill)
			if backend != "file" { // where Dynamo's indexer may go on renewing the record
				s.awaitTraffic("no indexer is announced, so all requests fail.", "--to", "dynamo")
			}
			s.recoversWithin(3*time.Second, "the switch after a crash", func() {
				_, err := s.trySwitch("dynamo")
				must(t, err)
				s.shadowPod("fifth")
				time.Sleep(7 * time.Second) // a file that Dynamo does not renew expires before the requests end
			})
			s.awaitTraffic(theirsHasAll)
		})
	}
}

// Closing the terminal of "kvcluster dynamo | tee" also breaks the log, and SIGHUP may come twice.
func TestRealClosedTerminal(t *testing.T) {
	s := newSite(t, "file", 16)
	root := s.dir + "/store"
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11}).Record(store(1, 0, 5))
	theirs := newIndexer(t, root)
	ours := exec.CommandContext(t.Context(), *ourBinary, "dynamo", "--shadow")
	ours.Env = s.env
	log, err := ours.StderrPipe()
	must(t, err)
	must(t, rig.StartChild(ours))
	s.switchTo("kvcluster")
	must(t, log.Close())
	must(t, ours.Process.Signal(syscall.SIGHUP))
	time.Sleep(1500 * time.Millisecond)
	must(t, ours.Process.Signal(syscall.SIGHUP))
	must(t, ours.Wait())
	awaitAnnounced(t, root, theirs.target)
}

func TestRealClusterScoresAMillionBlocks(t *testing.T) {
	s := newSite(t, "file", 16)
	s.startCluster()
	checkLongPrompt(t, s.dir+"/store", s.startQueryServer("ours", s.servers).target)
}
