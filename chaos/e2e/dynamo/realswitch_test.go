//go:build ondemand

package dynamo

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

const clients = 4

// tally counts the requests of busy clients.
type tally struct{ requests, failed, moved, movedByTheirs atomic.Int64 }

func (t *tally) String() string {
	return fmt.Sprintf("%d requests, %d failed, %d changed their rank, and %d more while Dynamo's indexer started",
		t.requests.Load(), t.failed.Load(), t.moved.Load(), t.movedByTheirs.Load())
}

// cacheFirst makes a frontend weigh a cached block above any load of the clients, so that only a wrong score moves a prompt.
const cacheFirst = "--router-prefill-load-scale 100"

// busy runs action while clients repeat their prompts without a pause.
func (s *site) busy(action func()) *tally {
	prompts, homes, count := make([][]uint32, 4*clients), make([]string, 4*clients), new(tally)
	for i := range prompts {
		prompts[i] = s.prompt(12)
		rank, err := s.complete(prompts[i])
		must(s.T, err)
		homes[i] = rank
	}
	if len(slices.Compact(slices.Clone(homes))) < 2 {
		s.Fatalf("all prompts went to %s", homes[0])
	}
	time.Sleep(2 * time.Second)
	ctx, stop := context.WithCancel(s.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	for first := range clients {
		running.Go(func() {
			copies := map[int][]string{} // the further ranks that have computed each prompt
			for i := first; ctx.Err() == nil; i = (i + clients) % len(prompts) {
				count.requests.Add(1)
				switch rank, err := s.complete(prompts[i]); {
				case err != nil && count.failed.Add(1) <= 10:
					s.Logf("%s: %v", time.Now().Format(time.StampMilli), err)
				case err == nil && rank != homes[i] && !slices.Contains(copies[i], rank):
					copies[i] = append(copies[i], rank)
					if s.theirsCold.Load() {
						count.movedByTheirs.Add(1)
					} else {
						count.moved.Add(1)
					}
					s.Logf("%s: prompt %d went to %s", time.Now().Format(time.StampMilli), i, rank)
				}
			}
		})
	}
	action()
	return count
}

// trySwitch runs kvcluster switch.
func (s *site) trySwitch(to string, flags ...string) (string, error) {
	return s.runSwitch(append([]string{"--to", to}, flags...)...)
}

func (s *site) runSwitch(flags ...string) (string, error) {
	cmd := exec.CommandContext(s.Context(), *ourBinary, append([]string{"switch"}, flags...)...)
	cmd.Env = slices.Concat(os.Environ(), s.env, []string{"POD_NAME=any", "POD_UID=any"})
	out, err := cmd.CombinedOutput()
	s.Logf("%s: kvcluster switch %s\n%s", time.Now().Format(time.StampMilli), strings.Join(flags, " "), out)
	return string(out), err
}

func (s *site) switchTo(to string) {
	s.Helper()
	if out, err := s.trySwitch(to); err != nil || !strings.Contains(out, "have equal scores") {
		s.Fatalf("the switch failed, or compared nothing: %v", err)
	}
}

func (s *site) startTheirs(name string, flags ...string) *rig.Process {
	return s.dynamo(name, "router", fmt.Sprintf("--endpoint dynamo.backend.generate --router-block-size %d --serve-indexer %s", s.blockSize, strings.Join(flags, " ")))
}

// switchOver follows the manual from Dynamo's indexer to a query server, which it returns.
func (s *site) switchOver(name string, theirs *rig.Process) *rig.Process {
	ours := s.run(name, s.addPod(name), *ourBinary, "dynamo", "--node-listen", s.address())
	s.switchTo("kvcluster")
	theirs.Stop()
	return ours
}

// roundTrip also goes back, and returns Dynamo's new indexer.
func (s *site) roundTrip(round int, theirs *rig.Process) *rig.Process {
	ours := s.switchOver(fmt.Sprint("ours", round), theirs)
	s.theirsCold.Store(true)
	theirs = s.startTheirs(fmt.Sprint("theirs", round))
	_, err := s.trySwitch("dynamo", "--dry-run")
	must(s.T, err)
	s.theirsCold.Store(false)
	s.switchTo("dynamo")
	ours.Stop()
	return theirs
}

// checkSwitching requires that five switches each way and 20 planned stops fail no request and move no prompt.
func (s *site) checkSwitching() {
	theirs := s.startTheirs("theirs")
	s.startFrontend(cacheFirst)
	count := s.busy(func() {
		for round := range 5 {
			theirs = s.roundTrip(round, theirs)
		}
		servers := []*rig.Process{s.switchOver("a", theirs), s.startQueryServer("b", "").Process}
		records := len(s.queryRecords())
		for i := range 20 {
			servers[i%2].Stop()
			servers[i%2] = s.startQueryServer(fmt.Sprint("restart", i), "").Process
		}
		time.Sleep(35 * time.Second) // until the leases of all stopped processes have expired
		must(s.T, expect("records after the restarts", len(s.queryRecords()), records))
	})
	if s.Log(count); count.failed.Load()+count.moved.Load() > 0 {
		s.Fail()
	}
}

func TestRealSwitchWithEtcd(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.mocker("workers", 2, "")
	s.checkSwitching()
}

// Without etcd some records must be removed. Each removal can fail the one open query of each client.
func TestRealSwitchWithoutEtcd(t *testing.T) {
	const removals = 2
	for _, backend := range []string{"file", "kubernetes"} {
		t.Run(backend, func(t *testing.T) {
			s := newSite(t, backend, 16)
			s.mocker("worker0", 1, "")
			theirs := s.startTheirs("theirs")
			s.startFrontend(cacheFirst)
			count := s.busy(func() { s.roundTrip(0, theirs); time.Sleep(15 * time.Second) })
			if t.Log(count); count.failed.Load() > removals*clients || count.moved.Load() > 0 {
				t.Fail()
			}
		})
	}
}

// Both indexers keep running through the switches. Dynamo's is then killed although it has all the traffic, and leaves discovery.
func TestRealStandby(t *testing.T) {
	for _, backend := range []string{"etcd", "kubernetes"} {
		t.Run(backend, func(t *testing.T) {
			s := newSite(t, backend, 16)
			s.mocker("worker0", 1, "")
			s.startQueryServer("ours", "")
			s.startFrontend()
			const lease = 10 * time.Second
			s.env = append(s.env, fmt.Sprint("ETCD_LEASE_TTL=", lease.Seconds()))
			theirs := s.startTheirs("theirs")
			s.checkRepeats()
			s.switchTo("dynamo")
			s.switchTo("kvcluster")
			s.switchTo("dynamo")
			s.recoversWithin(lease+repairBound, "the death of Dynamo's indexer", func() {
				theirs.Kill()
				if s.setReady != nil {
					must(t, s.setReady("theirs", false))
				}
				time.Sleep(lease)
			})
			s.checkRepeats()
		})
	}
}

// The clients repeat cached prompts, so the workers publish no KV event. Then they stop.
func TestRealSwitchIsConfirmed(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.mocker("worker0", 1, "")
	s.startTheirs("theirs")
	s.env = append(s.env, "DYN_TCP_RESPONSE_STREAM_HOST=127.0.0.2")
	s.startFrontend()
	ours := s.run("closed", nil, *ourBinary, "dynamo", "--shadow", "--allow-frontends", "127.0.0.1")
	expectSwitch := func(text string, succeeds bool) {
		t.Helper()
		if out, err := s.trySwitch("kvcluster", "--response-port", s.freePort()); !strings.Contains(out, text) || (err == nil) != succeeds {
			t.Fatalf("the switch returned %v, and should say %q", err, text)
		}
	}
	s.busy(func() { expectSwitch("The switch was undone", false) })
	s.checkRepeats()
	ours.Stop()
	port := s.freePort()
	s.run("open", nil, *ourBinary, "dynamo", "--shadow", "--rpc-port", port, "--response-port", s.freePort())
	expectSwitch("unconfirmed, because no frontend has queried 127.0.0.1:"+port, true)
	s.busy(func() { expectSwitch("or keep it as the fallback", true) })
}

func TestRealIndexerWithoutEvents(t *testing.T) {
	s := newSite(t, "file", 16)
	s.mocker("worker0", 1, "")
	s.startTheirs("theirs", "--no-router-kv-events")
	s.startFrontend("--no-router-kv-events")
	s.failsNothing("a start beside it", func() {
		node := s.address()
		s.run("ours", nil, *ourBinary, "dynamo", "--node-listen", node)
		awaitProblem(t, connect(t, node), "--no-router-kv-events")
	})
}
