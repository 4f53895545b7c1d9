package dynamo

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const model = "tiny"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until check returns nil. The limit only ends a hung test.
func await(t *testing.T, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func expect[T comparable](what string, got, want T) error {
	if got != want {
		return fmt.Errorf("%s: got %v, want %v", what, got, want)
	}
	return nil
}

func connect(t *testing.T, servers string) *client.Client {
	c, err := client.NewWithOptions(servers, client.Options{Timeout: 30 * time.Second})
	must(t, err)
	t.Cleanup(c.Close)
	return c
}

// ranks returns the registered ranks.
func ranks(t *testing.T, index *client.Client) (all []api.Listener) {
	workers, _ := index.Workers(t.Context()) // callers poll
	for _, w := range workers {
		for l := range maps.Values(w.Listeners) {
			all = append(all, l)
		}
	}
	return all
}

func awaitActive(t *testing.T, index *client.Client, n int) {
	t.Helper()
	await(t, "the ranks are active", func() error {
		all := ranks(t, index)
		for _, l := range all {
			if l.Status != "active" {
				return fmt.Errorf("%+v", l)
			}
		}
		return expect("ranks", len(all), n)
	})
}

// awaitProblem returns the first status in which a query server reports a text.
func awaitProblem(t *testing.T, index *client.Client, text string) (status api.Status) {
	t.Helper()
	await(t, "status reports "+text, func() error {
		err := index.Get(t.Context(), "/status", nil, &status)
		if !slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "dynamo" && strings.Contains(p.Text, text) }) {
			return fmt.Errorf("%+v, %v", status.Problems, err)
		}
		return nil
	})
	return status
}

// startNode runs a standalone node in this process, and returns its URL. It drops the share loss of all event messages.
func startNode(t *testing.T, loss float64) string {
	cfg, listening := node.Defaults(), make(chan net.Addr, 1)
	cfg.Name, cfg.Router.Address, cfg.Ingest.ProbeAfter = "lossy", "127.0.0.1:0", 300*time.Millisecond
	cfg.Router.OnListen = func(at net.Addr) { listening <- at }
	cfg.WrapNetwork = func(n transport.Network) transport.Network { return lossyNetwork{n, loss} }
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- node.Run(ctx, cfg, slog.New(slog.DiscardHandler)) }()
	select {
	case err := <-ended:
		stop()
		t.Fatal(err)
	case at := <-listening:
		t.Cleanup(func() { stop(); must(t, <-ended) })
		return "http://" + at.String()
	}
	return ""
}

type lossyNetwork struct {
	transport.Network
	loss float64
}

func (n lossyNetwork) NewLoop(name string) (transport.Loop, error) {
	l, err := n.Network.NewLoop(name)
	return lossyLoop{l, n.loss, rand.New(rand.NewPCG(1, 1))}, err
}

type lossyLoop struct {
	transport.Loop
	loss float64
	rnd  *rand.Rand
}

func (l lossyLoop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	return l.Loop.Subscribe(cfg, lossyHandler{h, l})
}

type lossyHandler struct {
	transport.SubscribeHandler
	loop lossyLoop
}

func (h lossyHandler) OnMessage(frames [][]byte) {
	if h.loop.rnd.Float64() >= h.loop.loss {
		h.SubscribeHandler.OnMessage(frames)
	}
}

var caller plane.Caller

// ask queries an indexer as Dynamo's frontend does. target is the host:port/path of its record.
func ask(t *testing.T, target, model string, hashes []uint64) mockdynamo.Scores {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	scores, err := mockdynamo.Ask(ctx, &caller, target, model, hashes)
	must(t, err)
	return scores
}
