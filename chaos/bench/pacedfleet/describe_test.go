package pacedfleet

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	zmq4 "github.com/pebbe/zmq4"
)

func TestDescriptionNamesBatchesAndSubscribers(t *testing.T) {
	f, err := Open(t.Context(), Config{Workers: 2, PromptBlocks: 20, Capacity: 100, Libzmq: true})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	s, err := zmq4.NewSocket(zmq4.SUB)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := errors.Join(s.SetSubscribe(""), s.Connect(f.Registration(0).Endpoint)); err != nil {
		t.Fatal(err)
	}
	for limit := time.Now().Add(time.Minute); !f.Subscribed(0); time.Sleep(time.Millisecond) {
		if time.Now().After(limit) {
			t.Fatal("no subscription arrived")
		}
	}
	for worker, subscribers := range []int{1, 0} {
		f.Prefill(worker)
		p, _ := f.Probe(worker, time.Now().Add(time.Second), 0)
		stored := fmt.Sprintf("batch 1 at %s left %d tokens", p.trail.changes[0].at.UTC().Format(TimeLayout), len(p.Tokens))
		if text := f.Describe(p); !strings.Contains(text, stored) || strings.Count(text, "socket to 127.0.0.1") != subscribers {
			t.Errorf("want %q and %d sockets in %q", stored, subscribers, text)
		}
	}
}
