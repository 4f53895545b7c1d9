//go:build ondemand

package dynamo

import (
	"strings"
	"testing"
	"time"
)

// lockOutBound is the manual's time beside Dynamo's indexer, if requests finish in every second.
const lockOutBound = 28 * time.Second

// startUnreachable starts a query server that refuses the frontend, and returns the URL of its readiness probe.
func (s *site) startUnreachable() string {
	at := s.address()
	ours := s.run("ours", nil, *ourBinary, "dynamo", "--allow-frontends", "127.0.0.1", "--metrics-listen", at)
	ready := "http://" + at + "/ready"
	must(s.T, ours.AwaitHTTP(s.Context(), ready))
	return ready
}

func newLockOutSite(t *testing.T, startWorker func(*site)) *site {
	s := newSite(t, "etcd", 16)
	startWorker(s)
	s.startTheirs("theirs")
	s.env = append(s.env, "DYN_TCP_RESPONSE_STREAM_HOST=127.0.0.2")
	s.startFrontend()
	return s
}

// The prompt is cached, so only the worker's own load reports show the requests.
func TestRealVLLMLoadsShowALockOut(t *testing.T) {
	s := newLockOutSite(t, func(s *site) { s.vllm("worker") })
	ready := s.startUnreachable()
	s.recoversWithin(lockOutBound+repairBound, "a query server that refuses the frontend", func() { time.Sleep(lockOutBound) })
	if _, err := send("GET", "", ready, nil); err == nil || !strings.Contains(err.Error(), lockedOut) {
		t.Errorf("its readiness is %v", err)
	}
}

func TestRealLongResponseLocksNoServerOut(t *testing.T) {
	s := newLockOutSite(t, func(s *site) { s.mocker("worker", 1, "--speedup-ratio 0.2") })
	request := object{"model": model, "prompt": s.prompt(1), "max_tokens": 8000}
	ended := make(chan error, 1)
	go func() {
		_, err := post(s.frontend+"/v1/completions", request)
		ended <- err
	}()
	time.Sleep(2 * time.Second)
	ready := s.startUnreachable()
	select {
	case err := <-ended:
		t.Fatalf("the response has ended too early: %v", err)
	case <-time.After(lockOutBound + 2*repairBound):
	}
	_, err := send("GET", "", ready, nil)
	must(t, err)
}
