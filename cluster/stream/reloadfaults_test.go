package stream

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// stallingLists is a master whose lists stall after their first piece, while stalls is set.
type stallingLists struct {
	http.RoundTripper
	stalls atomic.Bool
}

func (s *stallingLists) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := s.RoundTripper.RoundTrip(r)
	if err == nil && r.URL.Path == "/get_all_keys" && s.stalls.Load() {
		body, rest := io.Pipe()
		go func() {
			_, _ = io.Copy(rest, strings.NewReader(strings.Repeat("\n", 1<<19)))
			<-r.Context().Done()
			rest.CloseWithError(r.Context().Err())
		}()
		resp.Body = body
	}
	return resp, err
}

// Once the attempts are used up, further ones mark nothing and leave the master alone for most of the time.
func TestPoolWhoseListsNeverEnd(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.master.Put(vllmWriter("m", 1).Keys(tokens("abcd"))...)
		w.lists.stalls.Store(true)
		w.registerPool(reloaded)
		w.wait(4 * time.Minute)
		before := w.master.Lists()
		marked := 0
		for range 60 {
			w.wait(10 * time.Second)
			if w.condition() != catalog.Current {
				marked++
			}
		}
		equal(t, "marked samples", marked, 0)
		if lists := w.master.Lists() - before; lists < 1 || lists > 2 {
			t.Errorf("%d lists of 30 s each in ten minutes, want 1 or 2", lists)
		}
		w.wantWarning("timeout")
		w.lists.stalls.Store(false)
		w.wait(refreshEvery + time.Minute)
		w.wantPooled("reloaded", "abcd", 4)
		w.wantWarning("")
	})
}

// The condition Gap of a pool marks all responses of its model.
func TestMasterThatDiesDuringTheFirstReloadMarksNothing(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.master.Put(vllmWriter("m", 1).Keys(tokens("abcd"))...)
		w.master.Break(true)
		w.registerPool(reloaded)
		equal(t, "standing during the reload", w.condition(), catalog.Gap)
		w.socket.disconnect()
		w.wait(5 * time.Second)
		equal(t, "standing without a master", w.condition(), catalog.Disconnected)
		w.wait(10 * time.Minute)
		w.master.Break(false)
		w.socket.connect()
		w.wait(time.Minute)
		equal(t, "standing", w.condition(), catalog.Current)
		w.wantPooled("reloaded", "abcd", 4)
	})
}

// An idle master sends no batch that would prove its stream.
func TestPoolReturnsWithAnIdleMaster(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(reloaded)
		w.master.Put(vllmWriter("m", 1).Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		w.socket.disconnect()
		w.wait(10 * time.Minute)
		w.master.FailOver()
		w.socket.connect()
		w.wait(time.Minute)
		equal(t, "standing", w.condition(), catalog.Current)
		w.wantPooled("reloaded", "abcd", 4)
	})
}

func TestRemovalsHideNoEviction(t *testing.T) {
	for _, between := range []time.Duration{0, 2 * checkEvery} {
		runPool(t, func(w *poolWorld) {
			writer := vllmWriter("m", 1)
			w.registerPool(reloaded)
			w.master.Put(writer.Keys(tokens("abcd"))...)
			w.wantPooled("stored", "abcd", 4)
			w.master.Put(writer.Keys(tokens("xyz"))...)
			w.master.Remove(writer.Keys(tokens("xyz"))...)
			w.wait(between)
			w.master.Evict(writer.Blocks(tokens("abcd"))[2]...)
			w.wait(2 * checkEvery)
			equal(t, "after the eviction", w.tier("abcd", indexer.Host), 2)
		})
	}
}
