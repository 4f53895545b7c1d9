package pressure

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// methodLatestNotice has no request. It returns the node's latest notice, or nothing if it has nothing to announce.
const methodLatestNotice = "ingest.notice"

// ServeLatestNotice begins to respond to LearnBacklogs at other nodes. It may precede Attach.
func (m *Monitor) ServeLatestNotice() {
	m.deps.Peers.Handle(methodLatestNotice, func(context.Context, string, []byte) ([]byte, error) {
		if latest := m.sent.Load(); latest != nil {
			return *latest, nil
		}
		return nil, nil
	})
}

// LearnBacklogs fetches the notices that were sent before this process could receive them. It must precede the first
// query, which could otherwise read late replicas without a mark. It waits for at most noticeTTL.
func (m *Monitor) LearnBacklogs(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, noticeTTL)
	defer cancel()
	r := m.roles()
	var calls sync.WaitGroup
	for _, peer := range m.deps.Peers.Others() {
		if r.ingests[peer.Name] || r.owns[peer.Name] {
			calls.Go(func() { m.learnFrom(ctx, peer.Name) })
		}
	}
	calls.Wait()
}

func (m *Monitor) learnFrom(ctx context.Context, peer string) {
	unknown := func() bool { return m.mayRespond(peer) && m.notices.of(peer).received.IsZero() }
	// The timeout starts short and doubles, because responses are lost until the peer has a link to this process.
	for timeout := noticeEvery; ctx.Err() == nil && unknown(); timeout *= 2 {
		retryAt := time.Now().Add(timeout)
		if m.fetchNotice(ctx, peer, retryAt) == nil {
			return
		}
		_ = transport.Sleep(ctx, time.Until(retryAt))
	}
}

// mayRespond reports whether a peer is alive in gossip, or sends. An overloaded one misses its probes, and this node
// vouches for it only once it has its notice.
func (m *Monitor) mayRespond(peer string) bool {
	sends := func(x link.Transit) bool { return x.Peer == peer && !x.Silent }
	return m.deps.Peers.Alive(peer) || slices.ContainsFunc(m.deps.Hub.AppendTransits(nil), sends)
}

func (m *Monitor) fetchNotice(ctx context.Context, peer string, deadline time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	latest, err := m.deps.Peers.Call(ctx, peer, methodLatestNotice, nil)
	if err == nil && len(latest) > 0 {
		_, err = m.serveNotice(ctx, peer, latest)
	}
	return err
}
