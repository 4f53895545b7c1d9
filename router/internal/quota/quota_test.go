package quota

import (
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const share = 100

// checkedBudget is guarded by the lock of its quota.
type checkedBudget struct {
	t    *testing.T
	used int64
}

func (*checkedBudget) Share() int64 { return share }

func (b *checkedBudget) Add(bytes int64) {
	b.used += bytes
	if b.used > max(share, bytes) || b.used > (aloneShares+1)*share {
		b.t.Errorf("%d bytes are in use after admitting %d", b.used, bytes)
	}
}

func TestRequestsStayWithinTheShareAndTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := &checkedBudget{t: t}
		q := &Quota{Budget: budget}
		var clients sync.WaitGroup
		for seed := range uint64(30) {
			clients.Go(func() {
				rng := rand.New(rand.NewPCG(seed, 1))
				served := 0
				for range 100 {
					began := time.Now()
					bytes := 1 + rng.Int64N(1<<rng.IntN(11))
					g, err := q.Acquire(t.Context(), bytes, time.Second)
					if time.Since(began) > time.Second || errors.Is(err, ErrTooLarge) && bytes <= aloneShares*share {
						t.Errorf("%d bytes: %v after %v", bytes, err, time.Since(began))
					}
					if g.Bytes() > share {
						served++
					}
					time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
					g.Release()
				}
				if served == 0 {
					t.Error("small requests starve large ones")
				}
			})
		}
		clients.Wait()
		if budget.used != 0 || len(q.queue) != 0 {
			t.Errorf("%d bytes stay in use, and %d wait", budget.used, len(q.queue))
		}
	})
}
