package pacedfleet

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// modelSubscriber applies one worker's messages to the reference model.
type modelSubscriber struct {
	*testing.T
	cache      *model.Model[int]
	worker     int
	pageSize   int
	next       uint64
	operations *int
	held       *int
}

func (s *modelSubscriber) Write(frames []byte) (int, error) {
	const head = 21
	sequence, size := binary.BigEndian.Uint64(frames[4:]), binary.BigEndian.Uint64(frames[13:])
	batch, err := event.NewDecoder(event.DecoderConfig{}).Decode(frames[head:])
	if err != nil || sequence != s.next || int(size) != len(frames)-head {
		s.Fatalf("batch %d has sequence %d and size %d of %d: %v", s.next, sequence, size, len(frames)-head, err)
	}
	s.next++
	for _, e := range batch.Events {
		m := model.Event{Kind: model.Removed, Engines: e.Hashes, HasParent: e.HasParent, Parent: e.Parent, Tokens: e.Tokens, BlockSize: s.pageSize}
		if e.Kind == event.Stored {
			m.Kind = model.Stored
			*s.held += len(e.Hashes)
		} else {
			*s.held -= len(e.Hashes)
		}
		*s.operations += len(e.Hashes)
		s.cache.Apply(s.worker, m)
	}
	return len(frames), nil
}

func TestScoresAreThoseOfTheReferenceModel(t *testing.T) {
	t.Run("below the system prompt", func(t *testing.T) { checkScores(t, false) })
	t.Run("with their own first blocks", func(t *testing.T) { checkScores(t, true) })
}

func checkScores(t *testing.T, ownFirstBlocks bool) {
	const workers = 6
	f, err := Open(t.Context(), Config{Workers: workers, PromptBlocks: 20, Capacity: 100, OwnFirstBlocks: ownFirstBlocks})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cache, published, held := model.New[int](model.Config{}), 0, 0
	for i, w := range f.workers {
		w.publisher.setSubscribed(&modelSubscriber{T: t, cache: cache, worker: i, pageSize: BlockSize, operations: &published, held: &held}, true)
		f.Prefill(i)
	}
	partlyEvicted := 0
	for range 40 {
		marker := model.LocalHashes(f.Mark(1, 3), BlockSize, "", "")
		if cache.Held(0, marker) != 0 || cache.Held(2, marker) != 1 {
			t.Fatal("the marker is not at the workers that were named")
		}
		want := published
		for range 50 {
			want += f.Step()
		}
		if published != want || held != f.Held() {
			t.Fatalf("published %d operations and %d held blocks, reported %d and %d", published, held, want, f.Held())
		}
		for _, p := range f.Samples(18) {
			scores, hashes := f.Scores(p), model.LocalHashes(p.Tokens, BlockSize, "", "")
			for i := range workers {
				if got := cache.Held(i, hashes) * BlockSize; got != scores[string(ID(i))] {
					t.Fatalf("worker %s holds %d tokens of a prompt of worker %s, reported %v", ID(i), got, p.Worker, scores)
				}
			}
			if len(p.Tokens) > 0 && ownFirstBlocks == slices.Equal(p.Tokens[:BlockSize], SystemPrompt()[:BlockSize]) {
				t.Fatalf("a prompt begins with %v", p.Tokens[:BlockSize])
			}
			if p.Shared < p.Cached && p.Cached < len(p.Tokens) {
				partlyEvicted++
			}
		}
	}
	if partlyEvicted == 0 || !f.Full(0) {
		t.Errorf("%d samples were partly evicted; worker 1 is full: %v", partlyEvicted, f.Full(0))
	}
}

func TestScoresAtPageSizeOneIncludeFirstTokensThatAreEqualByChance(t *testing.T) {
	const workers = 4
	f, err := Open(t.Context(), Config{Workers: workers, PageSize: 1, PromptBlocks: 4, Capacity: 4000, OwnFirstBlocks: true})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cache := model.New[int](model.Config{})
	for i, w := range f.workers {
		w.publisher.setSubscribed(&modelSubscriber{T: t, cache: cache, worker: i, pageSize: 1, operations: new(int), held: new(int)}, true)
		for range 1000 {
			f.Prefill(i)
		}
	}
	byChance, firstTokens := 0, map[uint32]bool{}
	for _, r := range f.workers[0].cached {
		first := f.tokens[r.start]
		if firstTokens[first] {
			t.Errorf("a worker has two engine hashes for the first block %d", first)
		}
		firstTokens[first] = true
		p := f.prompt(0, r)
		scores, hashes := f.Scores(p), model.LocalHashes(p.Tokens, 1, "", "")
		for i := range workers {
			if got := cache.Held(i, hashes); got != scores[string(ID(i))] {
				t.Fatalf("worker %s holds %d tokens of a prompt of worker %s, reported %v", ID(i), got, p.Worker, scores)
			}
		}
		byChance += len(scores) - 1
	}
	if byChance == 0 {
		t.Error("no two workers have requests with the same first token")
	}
}

func TestPlayIsAnOpenLoop(t *testing.T) {
	testtier.Long.Require(t)
	synctest.Test(t, func(t *testing.T) {
		var late []time.Duration
		others, began := 0, time.Now()
		err := Play(t.Context(), time.Second, Task{PerSecond: 100, Do: func(n int, by time.Duration) {
			if late = append(late, by); n == 10 {
				time.Sleep(200 * time.Millisecond)
			}
		}}, Task{PerSecond: 7, Do: func(int, time.Duration) { others++ }}, Task{})
		if err != nil || len(late) != 100 || others != 7 || time.Since(began) != time.Second {
			t.Fatalf("%d and %d calls in %v: %v", len(late), others, time.Since(began), err)
		}
		if slices.Max(late[:11]) > tick || late[11] < 189*time.Millisecond || slices.Max(late[31:]) > tick {
			t.Errorf("lateness around a pause of 200 ms: %v", late)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := Play(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("after the deadline: %v", err)
		}
	})
}

func TestPublisherAnswersHeartbeats(t *testing.T) {
	var out bytes.Buffer
	new(publisher).serve(strings.NewReader(handshake+"\x04\x09\x04PING\x00\x01ab"), &out)
	if want := handshake + "\x04\x07\x04PONGab"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}

func FuzzPublisher(f *testing.F) {
	f.Add([]byte("\x00\x01\x01\x04\x07\x04PING\x00\x01"))
	f.Add([]byte("\x04\x0a\x09SUBSCRIBE\x04\x05\x04PING\x02"))
	f.Fuzz(func(t *testing.T, frames []byte) {
		var p publisher
		p.serve(strings.NewReader(handshake+string(frames)), io.Discard)
		if len(p.subscribers()) > 0 {
			t.Error("a closed connection is still subscribed")
		}
	})
}

func TestPartsShareNoRequest(t *testing.T) {
	const parts, requests = 3, 100
	starts := map[int]bool{}
	for part := range parts {
		f, err := Open(t.Context(), Config{Workers: 1, PromptBlocks: 20, Capacity: 100, Part: part, Parts: parts})
		if err != nil {
			t.Fatal(err)
		}
		for range requests {
			f.Prefill(0)
			starts[f.workers[0].newest().start] = true
		}
		f.Close()
	}
	if len(starts) != parts*requests {
		t.Errorf("%d different requests, want %d", len(starts), parts*requests)
	}
}
