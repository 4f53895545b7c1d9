package link

import (
	"context"
	"time"
)

// methodServing asks whether the peer is serving an RPC of the caller: boot | id -> one byte, 1 = yes.
const methodServing = "link.serving"

// lossCheckEvery is the interval at which Call checks that the peer is still serving its RPC.
const lossCheckEvery = 500 * time.Millisecond

// await blocks until done is closed. It ends the RPC through cancel when ctx ends or the RPC is lost.
//
// On one connection a check follows the request, and its result follows the response. An RPC that is pending
// here and unknown there has therefore lost a message, or the peer has restarted. A change of path can reorder
// the messages and fail an RPC needlessly, which is as safe as a timeout.
func (c *calls) await(ctx context.Context, peer string, id uint64, done <-chan struct{}, cancel func(error)) {
	t := time.NewTicker(lossCheckEvery)
	defer t.Stop()
	endCheck := func(error) {}
	defer func() { endCheck(context.Canceled) }()
	for {
		select {
		case <-done:
			return
		case <-ctx.Done():
			cancel(ctx.Err())
			<-done
			return
		case <-t.C:
		}
		endCheck(context.Canceled)
		endCheck = c.h.Ask(peer, methodServing, lossCheckEvery, appendU64(nil, c.h.cfg.Boot, id), func(res []byte, err error) {
			if err == nil && len(res) == 1 && res[0] == 0 {
				cancel(ErrLost)
			}
		})
	}
}

// serveServing is the QuickHandler of methodServing.
func (c *calls) serveServing(peer string, req []byte) ([]byte, bool) {
	r := decoder{b: req}
	key := servedCall{peer, r.u64(), r.u64()}
	if r.done(true) != nil {
		return nil, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.serving[key] != nil {
		return []byte{1}, true
	}
	return []byte{0}, true
}
