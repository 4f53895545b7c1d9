package quota

import (
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const limit = 1000

// fixture is a quota in virtual time that checks its limit, and that nothing stays in use.
type fixture struct {
	*testing.T
	Quota
}

func inBubble(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t}
		var used int64
		f.Account = func(bytes int64) {
			used += bytes
			if used > limit {
				t.Errorf("%d bytes are in use after admitting %d", used, bytes)
			}
		}
		test(f)
		if used != 0 || f.used != 0 || f.arriving != 0 || f.capped != 0 || f.spare != 0 || f.uploads.Len()+f.offers.Len()+len(f.queue) != 0 {
			t.Errorf("%d bytes stay in use, %d of them arriving, and %d requests wait", used, f.arriving, len(f.queue))
		}
	})
}

// hold returns a grant of bytes, which is complete if upload is nil.
func (f *fixture) hold(upload *Upload, bytes, full int64) *Grant {
	f.Helper()
	g := f.NewGrant(upload, nil)
	if err := g.Grow(f.Context(), Need{Bytes: bytes, Full: full, Limit: limit}, 0); err != nil {
		f.Fatalf("%d of %d bytes: %v", bytes, full, err)
	}
	return g
}

// pass admits and releases a complete request.
func (f *fixture) pass(bytes int64, timeout time.Duration) error {
	g := f.NewGrant(nil, nil)
	defer g.Release()
	return g.Grow(f.Context(), Need{Bytes: bytes, Limit: limit}, timeout)
}

func TestSlowUploadIsDroppedOnlyIfThatAdmitsAnother(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var large, small Upload
		defer f.hold(&small, 100, 100).Release()
		defer f.hold(&large, 300, 300).Release()
		defer f.hold(nil, 400, 0).Release()
		time.Sleep(time.Minute)
		for _, c := range []struct {
			bytes     int64
			want      error
			largeKept bool
		}{{200, nil, true}, {700, ErrBusy, true}, {500, nil, false}} {
			err := f.pass(c.bytes, time.Second)
			if err != c.want || large.Arrived(0) != c.largeKept || !small.Arrived(0) {
				f.Errorf("%d bytes: %v; the uploads are kept: %v and %v", c.bytes, err, large.Arrived(0), small.Arrived(0))
			}
		}
	})
}

func TestCapCountsAndDropsOnlyCappedUploads(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var plain, first, second Upload
		holder := f.NewGrant(&first, nil)
		defer holder.Release()
		waiter := f.NewGrant(&second, nil)
		defer waiter.Release()
		need := Need{Bytes: 200, Limit: limit, Cap: 300}
		defer f.hold(&plain, 500, 500).Release()
		if err := holder.Grow(f.Context(), need, 0); err != nil {
			f.Errorf("beside an upload without a cap: %v", err)
		}
		if err := waiter.Grow(f.Context(), need, Slack/2); err != ErrBusy {
			f.Errorf("beyond the cap: %v", err)
		}
		if err := waiter.Grow(f.Context(), need, Slack); err != nil || first.Arrived(0) || !plain.Arrived(0) {
			f.Errorf("beside slow uploads: %v; the capped one is kept: %v, the other: %v", err, first.Arrived(0), plain.Arrived(0))
		}
	})
}

func TestWaiterOutlastsAStalledUpload(t *testing.T) {
	inBubble(t, func(f *fixture) {
		for _, timeout := range []time.Duration{Slack, time.Minute} {
			stalled, began := f.hold(new(Upload), limit, limit), time.Now()
			if err := f.pass(1, timeout); err != nil || time.Since(began) != Slack || stalled.Complete() {
				f.Errorf("timeout %v: %v after %v", timeout, err, time.Since(began))
			}
		}
	})
}

func TestWaitingIsNotSlowness(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var upload Upload
		var other Quota
		defer f.hold(&upload, limit, limit).Release()
		blocker, waiting := other.NewGrant(nil, nil), other.NewGrant(&upload, nil)
		blocker.Resize(limit)
		time.AfterFunc(10*Slack, blocker.Release)
		go func() {
			if err := waiting.Grow(f.Context(), Need{Bytes: 1, Limit: limit}, time.Minute); err != nil {
				f.Error(err)
			}
		}()
		began := time.Now()
		if err := f.pass(1, time.Minute); err != nil || time.Since(began) != 11*Slack {
			f.Errorf("%v after %v, want the wait and then the slack", err, time.Since(began))
		}
	})
}

func TestOffersGoBeforeSlowUploads(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var upload Upload
		defer f.hold(&upload, 400, 400).Release()
		older, newer := f.hold(nil, 300, 0), f.hold(nil, 300, 0)
		defer newer.Release()
		older.Offer()
		newer.Offer()
		time.Sleep(time.Minute)
		if err := f.pass(300, 0); err != nil || older.Bytes() != 0 || newer.Bytes() == 0 || !upload.Arrived(0) {
			f.Errorf("%v; the offers hold %d and %d bytes", err, older.Bytes(), newer.Bytes())
		}
	})
}

func TestOnlyWaitersForCompleteRequestsKeepTheirTurn(t *testing.T) {
	for upload, want := range map[*Upload]error{nil: ErrBusy, new(Upload): nil} {
		inBubble(t, func(f *fixture) {
			holder, admitted := f.hold(upload, 500, 500), make(chan error)
			go func() { admitted <- f.pass(600, time.Minute) }()
			synctest.Wait()
			if err := f.pass(1, 0); err != want {
				f.Errorf("behind the waiter: %v, want %v", err, want)
			}
			holder.Release()
			if err := <-admitted; err != nil {
				f.Error(err)
			}
		})
	}
}

// Together the bodies need many times the limit. None may fail, apart from those that stall.
func TestPartlyReadBodiesAllFinish(t *testing.T) {
	inBubble(t, func(f *fixture) {
		var clients sync.WaitGroup
		for seed := range uint64(60) {
			clients.Go(func() {
				random := rand.New(rand.NewPCG(seed, 1))
				for range 20 {
					if err := f.upload(1+random.Int64N(limit>>random.IntN(5)), random); err != nil {
						f.Errorf("seed %d: %v", seed, err)
					}
				}
			})
		}
		clients.Wait()
	})
}

// upload sends a body in steps of random length. One step in 50 stalls, and ends the upload.
func (f *fixture) upload(length int64, random *rand.Rand) error {
	var u Upload
	g := f.NewGrant(&u, nil)
	defer g.Release()
	for held := int64(0); held < length; {
		capacity := Capacity(held+1, length)
		if err := g.Grow(f.Context(), Need{Bytes: capacity - held, Full: length, Limit: limit}, time.Hour); err != nil {
			return err
		}
		held = capacity
		if random.IntN(50) == 0 {
			time.Sleep(10 * Slack)
			return nil
		}
		time.Sleep(time.Duration(random.Int64N(int64(Slack))))
		u.Arrived(MinRate)
	}
	if !g.Complete() {
		return ErrDropped
	}
	time.Sleep(time.Duration(random.Int64N(int64(Slack))))
	return nil
}
