package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/transport"
)

// cutOff is a network in which every subscription dials a port that nothing listens on.
type cutOff struct {
	transport.Network
	nowhere string
}

type cutOffLoop struct {
	transport.Loop
	nowhere string
}

func (n cutOff) NewLoop(name string) (transport.Loop, error) {
	l, err := n.Network.NewLoop(name)
	return cutOffLoop{l, n.nowhere}, err
}

func (l cutOffLoop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	cfg.Endpoint = l.nowhere
	return l.Loop.Subscribe(cfg, h)
}

// Only n3 reaches the engines. Streams must move there, heal from queries at other nodes, and
// be marked at every node when their engine goes.
func TestClusterStreamsRecover(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const model = "recovery"
	nowhere := "ipc://" + t.TempDir() + "/none"
	urls := startNodes(t, 3, func(c *node.Config) {
		c.Ingest.DeadAfter = 4 * time.Second
		if c.Name != "n3" {
			c.WrapNetwork = func(n transport.Network) transport.Network { return cutOff{n, nowhere} }
		}
	})
	net := newSockets(t)
	var engines []*manualEngine
	for id := range 3 {
		e := newManualEngine(t, net, urls[0], model, id, func(e *manualEngine) { e.seq = 100 })
		if ingestNode := listenerOf(t, urls[0], e.id).Reader; ingestNode != "n3" {
			t.Errorf("engine %s is read by %s", e.id, ingestNode)
		}
		engines = append(engines, e)
	}
	late, peer, copied := engines[0], engines[1], engines[2]
	// expect polls until the node credits the engine with the given blocks. The response must be marked for
	// reason, or unmarked if reason is "".
	expect := func(url string, e *manualEngine, prompt []uint32, blocks int, reason string) {
		t.Helper()
		await(t, 60*time.Second, func() string {
			ans, err := tryQuery(url, model, prompt)
			missing := strings.Join(ans.Missing, ", ")
			if err != nil || ans.Scores[e.id]["0"] != blocks*blockTokens || ans.Partial != (reason != "") || !strings.Contains(missing, reason) {
				return fmt.Sprintf("engine %s: want %d blocks and mark %q, got %+v, %v", e.id, blocks, reason, ans, err)
			}
			return ""
		})
	}

	queried := makePrompt(1, 0, 6, 6)
	hashes := enginehash.AppendPickled(nil, enginehash.DefaultSeed, "", queried, blockTokens)
	late.store(queried, 4, 6, indexer.Device)
	late.pending[0].Parent, late.pending[0].Hashes = hashes[3], hashes[4:]
	late.send()
	expect(urls[1], late, queried, 6, "")

	shared := makePrompt(2, 0, 6, 6)
	peer.store(shared, 0, 4, indexer.Device)
	peer.send()
	expect(urls[0], peer, shared, 4, "")
	copied.store(shared, 4, 6, indexer.Device)
	copied.send()
	expect(urls[0], copied, shared, 6, "")

	late.close()
	expect(urls[0], late, queried, 6, "instance 0 rank 0: the connection to its engine is lost")
	for _, url := range urls {
		expect(url, late, queried, 0, "")
		expect(url, copied, shared, 6, "")
	}
}
