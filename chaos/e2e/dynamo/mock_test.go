package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/dynamo"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	"github.com/kvcluster/kvcluster/transport"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// mockWorker is a worker with one rank, listed in file discovery.
type mockWorker struct {
	*mockdynamo.Rank
	t       *testing.T
	root    string
	listing mockdynamo.Listing
	socket  transport.Publisher
	exit    func()
}

func newWorker(t *testing.T, root, namespace string, who mockdynamo.Identity) *mockWorker {
	w := &mockWorker{Rank: mockdynamo.NewRank(who, 4), t: t, root: root}
	network, err := zmq.New(zmq.Config{})
	must(t, err)
	w.socket, err = network.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	must(t, err)
	recovery, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r plane.Request) []byte { return w.Recover(dst, r.Body) })
	must(t, err)
	w.exit = sync.OnceFunc(func() { stop(); must(t, errors.Join(w.socket.Close(), network.Close())) })
	t.Cleanup(w.exit)
	w.listing = mockdynamo.Listing{Identity: who, Namespace: namespace, Model: model, BlockSize: 16, Endpoint: w.socket.Endpoint(), Recovery: recovery}
	must(t, mockdynamo.Write(root, w.listing.Records()))
	return w
}

func (w *mockWorker) publish(events ...mockdynamo.Event) {
	must(w.t, w.socket.SendRaw(w.Record(events...)...))
}

func (w *mockWorker) unlist() {
	for key := range w.listing.Records() {
		must(w.t, os.Remove(mockdynamo.File(w.root, key)))
	}
}

// chain returns the local hashes of a prompt. A block's engine hash is its local hash plus 1.
func chain(prompt uint64, blocks int) (locals []uint64) {
	for i := range uint64(blocks) {
		locals = append(locals, 1<<63|prompt<<32|i<<1)
	}
	return locals
}

// blocks returns an event for the blocks [from, to) of a prompt.
func blocks(kind event.Kind, tier indexer.Tier, prompt uint64, from, to int) mockdynamo.Event {
	all := chain(prompt, to)
	ev := mockdynamo.Event{Kind: kind, Tier: tier, Locals: all[from:]}
	for _, local := range ev.Locals {
		ev.Hashes = append(ev.Hashes, local+1)
	}
	if from > 0 {
		ev.HasParent, ev.Parent = true, all[from-1]+1
	}
	return ev
}

func store(prompt uint64, from, to int) mockdynamo.Event {
	return blocks(event.Stored, indexer.Device, prompt, from, to)
}

func device(worker uint64, blocks int) mockdynamo.Scores {
	return mockdynamo.Scores{{Worker: worker, Tier: "device"}: blocks}
}

// mockQueryServer is a query server in this process.
type mockQueryServer struct {
	t          *testing.T
	listener   *mockPort
	stop       func() error
	monitoring http.Handler
	backend    *severable
	log        *sharedLog
}

// sharedLog can be read while it is written.
type sharedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *sharedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func runQueryServer(t *testing.T, root, servers string, drain time.Duration) mockQueryServer {
	return runQueryServerAt(t, "127.0.0.1:0", root, servers, dynamo.Config{Drain: drain})
}

func runShadow(t *testing.T, root, servers string) mockQueryServer {
	return runQueryServerAt(t, "127.0.0.1:0", root, servers, dynamo.Config{Shadow: true})
}

// severable is a back end that drops all writes once its process counts as killed, and fails them while it is down.
type severable struct {
	registry.Backend
	severed, down atomic.Bool
}

var errDown = errors.New("discovery is down")

func (s *severable) Announce(ctx context.Context, t *registry.Table, own []*registry.Record, held []registry.Key) error {
	if s.down.Load() {
		return errDown
	}
	if s.severed.Load() {
		return nil
	}
	return s.Backend.Announce(ctx, t, own, held)
}

func (s *severable) Replace(ctx context.Context, key registry.Key, old, next *registry.Record) error {
	if s.down.Load() {
		return errDown
	}
	if s.severed.Load() {
		return nil
	}
	return s.Backend.Replace(ctx, key, old, next)
}

// crash leaves the records as they are.
func (f mockQueryServer) crash() {
	f.backend.severed.Store(true)
	f.listener.Close()
	go f.stop()
}

func runQueryServerAt(t *testing.T, address, root, servers string, cfg dynamo.Config) mockQueryServer {
	l := newPort(t, address)
	backend := &severable{Backend: registry.NewFiles(root)}
	cfg.Name = l.Addr().String()
	cfg.Address = netip.MustParseAddrPort(cfg.Name)
	cfg.Serves = func(namespace string) bool { return namespace != "foreign" }
	cfg.Queries = connect(t, servers)
	cfg.Control = connect(t, servers)
	cfg.QueryTimeout = time.Second
	cfg.HandOverTimeout = cmp.Or(cfg.HandOverTimeout, 10*time.Second)
	log := new(sharedLog)
	f := dynamo.New(cfg, backend, slog.New(slog.NewTextHandler(log, nil)))
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- f.Run(ctx, l) }()
	stop := sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	t.Cleanup(func() {
		_ = stop() // Dynamo's indexer has ended by now
		if t.Failed() {
			t.Logf("%s:\n%s", cfg.Name, log)
		}
	})
	return mockQueryServer{t, l, stop, f.Monitoring(), backend, log}
}

func (f mockQueryServer) target(namespace string) string {
	return f.listener.Addr().String() + "/kvcluster/" + namespace + "/backend"
}

func (f mockQueryServer) await(namespace, model string, prompt uint64, want mockdynamo.Scores) {
	f.t.Helper()
	await(f.t, fmt.Sprint("the scores of prompt ", prompt), func() error {
		if got := ask(f.t, f.target(namespace), model, chain(prompt, 100)); !maps.Equal(got, want) {
			return fmt.Errorf("got %v, want %v", got, want)
		}
		return nil
	})
}

func TestNoLossIsPermanent(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0.2)
	const id = 1<<63 + 5
	w := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: id, Rank: 3, Publisher: 11})
	w.Record(store(1, 0, 20), blocks(event.Stored, indexer.Host, 1, 0, 50), blocks(event.Stored, indexer.Disk, 1, 50, 57), blocks(event.Stored, indexer.External, 1, 57, 60))
	f := runQueryServer(t, root, server, 0)
	held := func(tier string) mockdynamo.Holder { return mockdynamo.Holder{Worker: id, Rank: 3, Tier: tier} }
	f.await("dynamo", model, 1, mockdynamo.Scores{held("device"): 20, held("host_pinned"): 30, held("disk"): 7, held("external"): 3})

	for i := range 60 {
		w.publish(store(2, i, i+1), store(2, 0, i+1)) // a repeated store is no second copy
	}
	w.publish(blocks(event.Removed, indexer.Device, 2, 55, 60))
	f.await("dynamo", model, 2, mockdynamo.Scores{held("device"): 55})

	dumps := w.Dumps()
	w.Record(store(3, 0, 1), mockdynamo.Event{Kind: event.Cleared}, store(3, 0, 9)) // the response begins with the clear
	f.await("dynamo", model, 3, mockdynamo.Scores{held("device"): 9})
	f.await("dynamo", model, 1, nil)
	must(t, expect("dumps for a short gap", w.Dumps(), dumps))

	w.Record(blocks(event.Removed, indexer.Device, 3, 4, 9), store(4, 0, 1), store(4, 1, 2), store(4, 2, 3), store(4, 3, 4))
	must(t, w.socket.SendRaw([]byte("kv-events"), []byte("garbage")))
	f.await("dynamo", model, 3, mockdynamo.Scores{held("device"): 4})
	f.await("dynamo", model, 4, mockdynamo.Scores{held("device"): 4})
	must(t, expect("losses", ranks(t, connect(t, server))[0].Stats().Losses, 0))
}

// The doubt belongs to the model, so omitting its workers would leave the router without scores.
func TestWorkerWithUntrackedStateKeepsItsScoreInDoubt(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0.2)
	hybrid := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	plain := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 2, Publisher: 12})
	hybrid.Record(store(1, 0, 9))
	plain.Record(store(1, 0, 4))
	f := runQueryServer(t, root, server, 0)
	f.await("dynamo", model, 1, mockdynamo.Scores{{Worker: 1, Tier: "device"}: 9, {Worker: 2, Tier: "device"}: 4})

	state := store(1, 8, 9)
	state.Recurrent = true
	hybrid.publish(state)
	index := connect(t, server)
	awaitUntracked := func(want int) {
		await(t, "the doubt is current", func() error {
			inDoubt := slices.DeleteFunc(ranks(t, index), func(l api.Listener) bool {
				return !slices.ContainsFunc(l.Doubts, func(d api.Doubt) bool { return d.Reason == "untracked_group" })
			})
			return expect("ranks with untracked state", len(inDoubt), want)
		})
	}
	awaitUntracked(1)
	f.await("dynamo", model, 1, mockdynamo.Scores{{Worker: 1, Tier: "device"}: 9, {Worker: 2, Tier: "device"}: 4})

	hybrid.unlist()
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 13}).publish(store(1, 0, 7))
	f.await("dynamo", model, 1, mockdynamo.Scores{{Worker: 1, Tier: "device"}: 7, {Worker: 2, Tier: "device"}: 4})
	awaitUntracked(0)
}

func TestWorkersComeAndGo(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	index := connect(t, server)
	left := newWorker(t, t.TempDir(), "dynamo", mockdynamo.Identity{Worker: 9, Publisher: 9}) // it left while no query server ran
	must(t, index.Post(t.Context(), "/register", struct {
		api.Registration
		ID    int    `json:"instance_id"`
		Model string `json:"model_name"`
		Group string `json:"routing_group"`
		Size  int    `json:"block_size"`
	}{left.Registration(left.listing.Endpoint, left.listing.Recovery), 9, model, "dynamo/backend", 16}, nil))
	awaitActive(t, index, 1)
	left.exit()
	a, b := runQueryServer(t, root, server, 0), runQueryServer(t, root, server, 0)
	newWorker(t, root, "foreign", mockdynamo.Identity{Worker: 8, Publisher: 8})
	w := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	w.publish(store(1, 0, 5))
	a.await("dynamo", model, 1, device(1, 5))
	awaitActive(t, index, 1)

	card := w.listing.Records()["mdc/dynamo/backend/generate/1"]
	card["model_suffix"], card["card_json"].(map[string]any)["display_name"] = "lora", "adapter"
	must(t, mockdynamo.Write(root, map[string]map[string]any{"mdc/dynamo/backend/generate/1/lora": card}))
	b.await("dynamo", "adapter", 1, device(1, 5))
	b.await("dynamo", "unknown", 1, nil)

	w.unlist() // in Kubernetes, a restarted worker keeps its ID
	w = newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 12})
	w.publish(store(1, 0, 2))
	b.await("dynamo", model, 1, device(1, 2))

	next := newWorker(t, root, "dynamo-0123abcd", mockdynamo.Identity{Worker: 2, Publisher: 21})
	next.publish(store(1, 0, 7))
	a.await("dynamo-0123abcd", model, 1, device(2, 7))
	a.await("dynamo", model, 1, device(1, 2))
	w.unlist()
	a.await("dynamo", model, 1, nil)
	awaitActive(t, index, 1)
	awaitAnnounced(t, root, a.target("dynamo"), b.target("dynamo"), a.target("dynamo-0123abcd"), b.target("dynamo-0123abcd"))
}

func TestNoQueryFails(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // a node that never responds
	must(t, err)
	defer mute.Close()
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	a, b := runQueryServer(t, root, mute.Addr().String(), 0), runQueryServer(t, root, mute.Addr().String(), 0)
	awaitAnnounced(t, root, a.target("dynamo"), b.target("dynamo"))
	a.await("dynamo", model, 1, nil)

	// The record of a dead query server is taken even if its presence record is gone.
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	gone.Close()
	must(t, mockdynamo.Write(root, map[string]map[string]any{"instances/dynamo/backend/kv_indexer_query/1": {
		"type": "Endpoint", "namespace": "dynamo", "component": "backend", "endpoint": plane.QueryEndpoint, "instance_id": 1,
		"transport": map[string]any{"tcp": gone.Addr().String() + "/kvcluster/dynamo/backend"},
	}}))
	runFrontend(t, root)
	living := slices.Sorted(slices.Values([]string{a.target("dynamo"), b.target("dynamo")}))
	await(t, "only the living have records", func() error {
		return expect("indexers", fmt.Sprint(slices.Compact(announced(root))), fmt.Sprint(living))
	})

	must(t, os.Rename(root+"/v1/instances", root+"/expired"))
	awaitAnnounced(t, root, a.target("dynamo"), b.target("dynamo"))
	mute.Close()
	a.stop()
	awaitAnnounced(t, root, b.target("dynamo"), b.target("dynamo"))
}

func TestStatusExplainsMissingScores(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	w := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	for key := range w.listing.Records() {
		if strings.HasPrefix(key, "event_channels") { // as with a broker
			must(t, os.Remove(mockdynamo.File(root, key)))
		}
	}
	runQueryServer(t, root, server, 0)
	index := connect(t, server)
	must(t, expect("kind of router", awaitProblem(t, index, "DYN_ZMQ_BROKER").Routing.Routers[0].Kind, "dynamo"))
}
