package pacedfleet

import (
	"encoding/binary"
	"errors"
	"math"
	"testing"
	"time"

	zmq4 "github.com/pebbe/zmq4"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// replayInto applies a replay of the first worker to a new reference model.
func replayInto(t *testing.T, f *Fleet) *model.Model[int] {
	s, err := zmq4.NewSocket(zmq4.DEALER)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	err = errors.Join(s.SetRcvtimeo(time.Minute), s.Connect(f.Registration(0).Replay))
	if _, sendErr := s.SendMessage("", make([]byte, 8)); err != nil || sendErr != nil {
		t.Fatal(err, sendErr)
	}
	for cache := model.New[int](model.Config{}); ; {
		frames, err := s.RecvMessageBytes(0)
		if err != nil {
			t.Fatal(err)
		}
		if binary.BigEndian.Uint64(frames[2]) == math.MaxUint64 {
			return cache
		}
		batch, err := event.NewDecoder(event.DecoderConfig{}).Decode(frames[3])
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range batch.Events {
			m := model.Event{Kind: model.Removed, Engines: e.Hashes, HasParent: e.HasParent, Parent: e.Parent, Tokens: e.Tokens, BlockSize: f.PageSize}
			if e.Kind == event.Stored {
				m.Kind = model.Stored
			}
			cache.Apply(0, m)
		}
	}
}

func TestProbesAgreeWithAReplay(t *testing.T) {
	for _, c := range []Config{
		{PageSize: 1, Libzmq: true, Replay: true},
		{PageSize: 16, Libzmq: true, Replay: true},
		{PageSize: 16, Replay: true},
		{PageSize: 16, Replay: true, OwnFirstBlocks: true},
	} {
		page := c.PageSize
		c.Workers, c.PromptBlocks, c.Capacity, c.Batches = 1, 20, 100, 3
		f, err := Open(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		play := func() time.Time {
			for range 21 {
				f.Step()
			}
			time.Sleep(time.Millisecond)
			return time.Now()
		}
		then, old := play(), replayInto(t, f)
		first := f.Replays()
		now, current := play(), replayInto(t, f)
		if r := f.Replays(); first.Bytes == 0 || r.Requests != 2 || r.Bytes != r.MissedBytes+first.Bytes {
			t.Errorf("replays %+v, then %+v", first, r)
		}
		compare := func(cache *model.Model[int], since time.Time, back int) int {
			p, _ := f.Probe(0, since, back)
			return f.Compare(p, page*cache.Held(0, model.LocalHashes(p.Tokens, page, "", "")))
		}
		outdated := map[int]bool{}
		for back := range 15 {
			if compare(current, now, back) != 0 || compare(current, then, back) != 0 || compare(old, then, back) != 0 {
				t.Errorf("page size %d: a score within the bound of request %d is rejected", page, back)
			}
			outdated[compare(old, now, back)] = true
		}
		if compare(old, now, 0) != -1 || !outdated[1] {
			t.Errorf("page size %d: an outdated index gives only %v", page, outdated)
		}
	}
}

func TestLatestOutlastsTheTurnoverOfACache(t *testing.T) {
	f, err := Open(t.Context(), Config{Workers: 1, PromptBlocks: 20, Capacity: 100, Batches: 1, Replay: true})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	since := time.Now().Add(-time.Second)
	for range 100 {
		f.Step()
	}
	p, ok := f.Latest(0, since)
	if !ok {
		t.Fatal("no request to ask for")
	}
	for score, want := range map[int]int{0: -1, SystemTokens: 0, len(p.Tokens): 0, len(p.Tokens) + 1: 1} {
		if got := f.Compare(p, score); got != want {
			t.Errorf("a score of %d compares as %d, want %d", score, got, want)
		}
	}
}
