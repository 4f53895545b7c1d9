package budget

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// uploads sends bodies into a budget, in virtual time.
type uploads struct {
	*testing.T
	memory *Memory
}

func withBudget(t *testing.T, limit int, test func(u uploads)) {
	synctest.Test(t, func(t *testing.T) {
		u := uploads{t, New(limit)}
		test(u)
		if used := u.memory.Used(); used != 0 {
			t.Errorf("%d bytes remain", used)
		}
	})
}

var zeros = make([]byte, MaxBody)

// send appends size bytes to a new body.
func (u uploads) send(declared int64, size int) (*Body, *request.Error) {
	b, _ := u.memory.NewBody(declared)
	err := b.Append(u.Context(), zeros[:size])
	if err != nil {
		b.Release()
	}
	return b, err
}

func (u uploads) mustSend(declared int64, size int) *Body {
	u.Helper()
	b, err := u.send(declared, size)
	if err != nil {
		u.Fatalf("%d of %d bytes: %s", size, declared, err.Body)
	}
	return b
}

func TestBodyBudget(t *testing.T) {
	withBudget(t, MinMemory, func(u uploads) {
		first := u.mustSend(MaxBody, MaxBody)
		if _, err := u.send(8<<20, 8<<20); err != ErrOverloaded {
			u.Errorf("beyond the budget: %v", err)
		}
		u.mustSend(mediumBody, mediumBody).Release() // large bodies leave room for smaller ones

		time.AfterFunc(bodyWait/2, first.Sent)
		u.mustSend(8<<20, 8<<20).Release()
		if _, held := first.Bytes(); held {
			u.Error("a sent body was not evicted")
		}

		undeclared := u.mustSend(-1, MaxBody)
		defer undeclared.Release()
		if err := undeclared.Append(u.Context(), zeros[:1]); err != errBodyTooLarge {
			u.Errorf("beyond the limit: %v", err)
		}
	})
}

func TestDeclaredLengthsReserveNothing(t *testing.T) {
	withBudget(t, 96<<20, func(u uploads) {
		for range 27 {
			defer u.mustSend(MaxBody, 10).Release()
		}
		if used := u.memory.Used(); used > 27*40 {
			u.Errorf("270 bytes reserve %d", used)
		}
	})
}

func TestSlowUploadsGiveWayOnlyWhenMemoryIsShort(t *testing.T) {
	withBudget(t, MinMemory, func(u uploads) {
		drip := func(b *Body, step int) (err *request.Error) {
			defer b.Release()
			for i := 0; i < 50 && err == nil; i++ {
				time.Sleep(100 * time.Millisecond)
				err = b.Append(u.Context(), zeros[:step])
			}
			return err
		}
		if err := drip(u.mustSend(MaxBody, 20<<20), 1); err != nil {
			u.Errorf("alone: %s", err.Body)
		}
		for step, want := range map[int]*request.Error{1: ErrSlowBody, quota.MinRate / 20: ErrSlowBody, quota.MinRate / 5: nil} {
			slow := u.mustSend(MaxBody, 20<<20)
			ended := make(chan *request.Error)
			go func() { ended <- drip(slow, step) }()
			began := time.Now()
			u.mustSend(8<<20, 8<<20).Release()
			waited := time.Since(began)
			if err := <-ended; err != want || want != nil && waited > 3*quota.Slack {
				u.Errorf("%d bytes per step: %v, and the next upload waited %v", step, err, waited)
			}
		}
	})
}

func TestInterleavedUploadsAllFinish(t *testing.T) {
	withBudget(t, MinMemory, func(u uploads) {
		random := rand.New(rand.NewPCG(35, 6))
		var senders sync.WaitGroup
		for i := range 40 {
			size := 1 + random.IntN([]int{smallBody, mediumBody, 12 << 20}[i%3])
			declared := []int64{int64(size), -1}[random.IntN(2)]
			senders.Go(func() {
				b, _ := u.memory.NewBody(declared)
				defer b.Release()
				for sent := 0; sent < size; sent += 100 << 10 {
					time.Sleep(time.Millisecond)
					if err := b.Append(u.Context(), zeros[sent:min(sent+100<<10, size)]); err != nil {
						u.Errorf("at %d of %d bytes: %s", sent, size, err.Body)
						return
					}
					if used := u.memory.Used(); used > MinMemory {
						u.Errorf("%d bytes are reserved", used)
					}
				}
				if data, _ := b.Bytes(); !bytes.Equal(data, zeros[:size]) {
					u.Errorf("%d of %d bytes arrived", len(data), size)
				}
			})
		}
		senders.Wait()
	})
}

func TestCompressedBodyWithoutMemoryStillNamesItsModel(t *testing.T) {
	text := `{"prompt":"` + strings.Repeat("x", 2*smallBody) + `","model":"org\/m"}`
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = io.WriteString(w, text) // a buffer does not fail
	_ = w.Close()
	withBudget(t, MinMemory, func(u uploads) {
		for _, want := range []string{text, `{"model":"org/m"}`} {
			view, _, err := u.memory.Decode(u.Context(), "gzip", compressed.Bytes(), io.Discard)
			if err != nil {
				u.Fatalf("%s", err.Body)
			}
			if got, _ := view.Bytes(); string(got) != want {
				u.Errorf("got %.40s, want %.40s", got, want)
			}
			view.Release()
			defer u.mustSend(18<<20, 17<<20).Release()
		}
	})
}

func TestChargesShareTheBudget(t *testing.T) {
	withBudget(t, MinMemory, func(u uploads) {
		b := u.mustSend(24<<20, 24<<20)
		if !b.Charge(8<<20) || b.Charge(8<<20) {
			u.Error("exactly one charge of 8 MiB fits beside 24 MiB")
		}
		if b.Discharge(); u.memory.Used() != 24<<20 {
			u.Errorf("%d bytes after routing", u.memory.Used())
		}
		if b.Release(); b.Charge(1) {
			u.Error("a released body was charged")
		}
	})
}

type fakeProcess struct{ share, charged int64 }

func (p *fakeProcess) Share() int64    { return p.share }
func (p *fakeProcess) Add(bytes int64) { p.charged += bytes }

func TestBodiesDrawOnTheNodeInTheirProcess(t *testing.T) {
	chunk := make([]byte, smallBody)
	for share, want := range map[int64]int64{1 << 20: MinMemory, 30 << 20: 60 << 20, 1 << 30: 2 * MinMemory} {
		synctest.Test(t, func(t *testing.T) {
			process := &fakeProcess{share: share}
			memory := NewWithin(2*MinMemory, process)
			var bodies []*Body
			for range 1000 {
				body, _ := memory.NewBody(smallBody)
				bodies = append(bodies, body)
				if body.Append(t.Context(), chunk) == ErrOverloaded {
					break
				}
			}
			admitted := process.charged
			for _, body := range bodies {
				body.Release()
			}
			if admitted != want || process.charged != 0 {
				t.Errorf("with a share of %d: admitted %d bytes, want %d; %d stay charged", share, admitted, want, process.charged)
			}
		})
	}
}

func TestTextWithoutALengthPassesImages(t *testing.T) {
	withBudget(t, MinMemory, func(u uploads) {
		defer u.mustSend(MaxBody, MaxBody-1).Release()
		began := time.Now()
		text := u.mustSend(-1, smallBody/2)
		defer text.Release()
		if err := text.Finish(u.Context(), nil); err != nil || time.Since(began) > 0 {
			u.Errorf("%v after %v", err, time.Since(began))
		}
		if used := u.memory.Used(); used != MaxBody+smallBody/2 {
			u.Errorf("%d bytes are reserved", used)
		}
	})
}

// stream sends a body without a length in chunks of 32 KiB at most, and returns how long that took.
func (u uploads) stream(ctx context.Context, size int, pause time.Duration) (time.Duration, *request.Error) {
	began := time.Now()
	b, _ := u.memory.NewBody(-1)
	defer b.Release()
	chunk := min(size/2, 32<<10)
	for sent := 0; sent < size && ctx.Err() == nil; sent += chunk {
		if err := b.Append(ctx, zeros[:chunk]); err != nil {
			return time.Since(began), err
		}
		time.Sleep(pause)
	}
	err := b.Finish(ctx, nil)
	return time.Since(began), err
}

// The images arrive at 1 MiB/s, so most of them wait for memory.
func TestTextPassesAQueueOfImagesWithoutLengths(t *testing.T) {
	prompt := `{"prompt":"` + strings.Repeat("x", smallBody/2) + `"}`
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = io.WriteString(w, prompt) // a buffer does not fail
	_ = w.Close()
	for _, c := range []struct{ images, text int }{{100, 20 << 10}, {100, smallBody}, {400, 20 << 10}} {
		withBudget(t, 96<<20, func(u uploads) {
			var images sync.WaitGroup
			defer images.Wait()
			ctx, cancel := context.WithCancel(u.Context())
			defer cancel()
			for range c.images {
				images.Go(func() { _, _ = u.stream(ctx, 4<<20, time.Second/32) })
			}
			for range 3 {
				time.Sleep(time.Second)
				if waited, err := u.stream(ctx, c.text, 0); err != nil || waited > 0 {
					u.Errorf("%+v: %v after %v", c, err, waited)
				}
				view, _, _ := u.memory.Decode(u.Context(), "gzip", compressed.Bytes(), io.Discard)
				if view == nil {
					u.Errorf("%+v: a compressed text has no view", c)
					continue
				}
				if got, _ := view.Bytes(); string(got) != prompt {
					u.Errorf("%+v: a compressed text is routed as %.40s", c, got)
				}
				view.Release()
			}
		})
	}
}

func TestQueueOfImagesWithoutLengthsKeepsMoving(t *testing.T) {
	withBudget(t, 96<<20, func(u uploads) {
		var queue []bool
		u.memory.OnLongQueue = func(long bool) { queue = append(queue, long) }
		var images sync.WaitGroup
		for range 200 {
			images.Go(func() {
				if took, err := u.stream(u.Context(), 1<<20, time.Second/32); err != nil || took > 15*time.Second {
					u.Errorf("%v after %v", err, took)
				}
			})
		}
		images.Wait()
		if !slices.Equal(queue, []bool{true, false}) {
			u.Errorf("the queue was reported as %v", queue)
		}
	})
}
