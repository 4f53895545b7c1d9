package buffers

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

func TestTransfersShareTheFreeMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Pool{Free: func() int64 { return 10 * Piece }}
		fetch := func(what string, b *Buffer, pieces uint64, want bool) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := b.Fetching(func(context.Context, string, []byte) ([]byte, error) {
				return wire.Chunk{Total: pieces * Piece}.Append(nil), nil
			}, func(ctx context.Context, blocks int) error { return b.Grow(ctx, blocks*Dumped) })(ctx, "", nil)
			if (err == nil) != want {
				t.Errorf("%s: %v", what, err)
			}
		}
		first, second, third, small, resync := p.Open(Adoption), p.Open(Adoption), p.Open(Adoption), p.Open(Adoption), p.Open(Resync)
		fetch("the first", first, 6, true)
		fetch("one that fits", second, 4, true)
		fetch("one too many", third, 2, false)
		fetch("one piece", small, 1, true)
		fetch("more for the oldest", first, 20, true)
		fetch("another kind", resync, 2, true)
		if p.Open(Optional).TryGrow(1) {
			t.Error("an optional buffer exceeds the free memory")
		}
		time.AfterFunc(time.Second, first.Release)
		fetch("after a release", third, 2, true)
		for _, b := range []*Buffer{second, third, small, resync} {
			b.Release()
		}
		if n := p.Available(); n != 10*Piece {
			t.Errorf("%d bytes are available at the end", n)
		}
		if b := p.Open(Optional); !b.TryGrow(2*Piece) || b.TryGrow(Piece) {
			t.Error("optional buffers do not get a quarter of the free memory")
		}
	})
}
