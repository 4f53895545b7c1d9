package e2e

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// blockTokens is the block size of the prompts below.
const blockTokens = 4

// makePrompt returns a deterministic prompt with the given number of blocks. The branches of one family have
// their first `shared` blocks in common.
func makePrompt(family, branch, blocks, shared int) []uint32 {
	p := make([]uint32, 0, blocks*blockTokens)
	for b := range blocks {
		for k := range blockTokens {
			tok := uint32(family)<<20 | uint32(b*blockTokens+k)
			if b >= shared {
				tok |= uint32(branch+1) << 13
			}
			p = append(p, tok)
		}
	}
	return p
}

func localsOf(prompt []uint32) []uint64 { return model.LocalHashes(prompt, blockTokens, "", "") }

// engineHashes returns the engine hashes of a prompt's blocks. As in an engine, each covers the prefix.
func engineHashes(prompt []uint32) []uint64 {
	h := uint64(0x9e3779b97f4a7c15)
	var out []uint64
	for _, l := range localsOf(prompt) {
		h = (h ^ l) * 0xff51afd7ed558ccd
		h ^= h >> 33
		out = append(out, h)
	}
	return out
}

// manualEngine is an engine whose batches the test composes event by event. It applies each batch to its
// oracle before publishing it. It is not safe for concurrent use.
type manualEngine struct {
	tb  testing.TB
	net transport.Network
	id  string // instance ID
	url string // of the node at which it registers
	// owners returns the nodes at which a batch must be visible to count as applied. nil means all nodes of
	// url's cluster, because any owner may serve the next query.
	owners   func() []string
	model    string
	format   encode.Format
	noReplay bool
	buffer   int    // batches kept for replay; 0 = 10,000
	host     string // "" = loopback
	serving  string // its serving URL, if any
	pub      transport.Publisher
	seq      uint64               // sequence of the next batch
	oracle   *model.Model[string] // the model of all events so far; nil = none
	pending  []encode.Event       // the batch under construction
	events   []model.Event        // the same batch, for the oracle
	markers  [][]uint32           // blocks that are stored only to detect that batches were applied
	marked   uint32               // counter that makes each marker unique
	// replicated is true once every owner has acknowledged a batch of this engine run.
	replicated bool
	// before, if set, is called after each change of the oracle, before the batch is published. It runs per
	// event, because a query may see the node in the middle of a batch.
	before func()
}

// newSockets opens a network for the engines of a test.
func newSockets(tb testing.TB) transport.Network {
	tb.Helper()
	network, err := zmq.New(zmq.Config{Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := network.Close(); err != nil {
			tb.Errorf("network: %v", err)
		}
	})
	return network
}

// newManualEngine opens an engine and registers it. It returns once the stream is active.
func newManualEngine(tb testing.TB, net transport.Network, url, model string, id int, edit func(*manualEngine)) *manualEngine {
	tb.Helper()
	e := &manualEngine{tb: tb, net: net, id: strconv.Itoa(id), url: url, model: model, format: encode.VLLMMap}
	if edit != nil {
		edit(e)
	}
	anyPort := "tcp://" + cmp.Or(e.host, "127.0.0.1") + ":0"
	e.open(anyPort, anyPort)
	tb.Cleanup(func() { e.close() })
	e.register()
	return e
}

func (e *manualEngine) open(endpoint, replay string) {
	e.tb.Helper()
	if e.noReplay {
		replay = ""
	}
	pub, err := e.net.NewPublisher(transport.PublisherConfig{Endpoint: endpoint, ReplayEndpoint: replay, Buffer: e.buffer, FourFrames: true})
	if err != nil {
		e.tb.Fatalf("engine %s: %v", e.id, err)
	}
	e.pub = pub
}

func (e *manualEngine) close() {
	if e.pub == nil {
		return
	}
	if err := e.pub.Close(); err != nil {
		e.tb.Errorf("engine %s: close: %v", e.id, err)
	}
	e.pub = nil
}

func (e *manualEngine) register() {
	e.tb.Helper()
	body := map[string]any{"instance_id": e.id, "endpoint": e.pub.Endpoint(), "model_name": e.model, "block_size": blockTokens}
	if r := e.pub.ReplayEndpoint(); r != "" {
		body["replay_endpoint"] = r
	}
	if e.serving != "" {
		body["serving_url"] = e.serving
	}
	if status, ans := call(e.tb, "POST", e.url+"/register", body, nil); status != 201 {
		e.tb.Fatalf("register %s: HTTP %d %s", e.id, status, ans)
	}
	e.awaitStatus("active")
}

func (e *manualEngine) awaitStatus(want string) {
	e.tb.Helper()
	await(e.tb, 20*time.Second, func() string {
		if l := listenerOf(e.tb, e.url, e.id); l.Status != want {
			return fmt.Sprintf("stream of %s is %s, want %s (%s)", e.id, l.Status, want, l.LastError)
		}
		return ""
	})
}

// listenerOf returns rank 0 of a worker. Its Stream is never nil.
func listenerOf(tb testing.TB, url, id string) api.Listener {
	tb.Helper()
	var ws []api.Worker
	call(tb, "GET", url+"/workers", nil, &ws)
	l := api.Listener{Status: "not there"}
	for _, w := range ws {
		if string(w.Instance) == id {
			l = w.Listeners["0"]
		}
	}
	l.Stream = new(l.Stats())
	return l
}

// store adds a store of blocks [from, to) of a prompt to the batch.
func (e *manualEngine) store(prompt []uint32, from, to int, tier indexer.Tier) {
	names, locals := engineHashes(prompt), localsOf(prompt)
	ev := encode.Event{
		Kind: event.Stored, Hashes: names[from:to], Medium: e.format.Medium(tier), Group: -1, SpecKind: "full_attention",
		Tokens: prompt[from*blockTokens : to*blockTokens], BlockSize: blockTokens,
	}
	modelEvent := model.Event{Kind: model.Stored, Tier: int(tier), Engines: names[from:to], Locals: locals[from:to]}
	if from > 0 {
		ev.HasParent, ev.Parent = true, names[from-1]
		modelEvent.HasParent, modelEvent.Parent = true, names[from-1]
	}
	e.pending, e.events = append(e.pending, ev), append(e.events, modelEvent)
}

// remove adds a removal of blocks of a prompt to the batch.
func (e *manualEngine) remove(prompt []uint32, tier indexer.Tier, blocks ...int) {
	names := engineHashes(prompt)
	var gone []uint64
	for _, b := range blocks {
		gone = append(gone, names[b])
	}
	e.pending = append(e.pending, encode.Event{Kind: event.Removed, Hashes: gone, Medium: e.format.Medium(tier), Group: -1})
	e.events = append(e.events, model.Event{Kind: model.Removed, Tier: int(tier), Engines: gone})
}

// clear adds an event that clears all tiers to the batch.
func (e *manualEngine) clear() {
	e.pending = append(e.pending, encode.Event{Kind: event.Cleared, Group: -1})
	e.events = append(e.events, model.Event{Kind: model.Cleared, Tier: model.AllTiers})
	e.markers = nil
}

// payload ends the batch, applies it to the oracle and returns its encoding.
func (e *manualEngine) payload() []byte {
	if e.oracle != nil {
		for _, ev := range e.events {
			e.oracle.Apply(e.id, ev)
			if e.before != nil {
				e.before()
			}
		}
	}
	out := encode.Append(nil, e.format, &encode.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Events: e.pending})
	e.pending, e.events = nil, nil
	return out
}

// send publishes the batch.
func (e *manualEngine) send() {
	if err := e.pub.Publish("", e.seq, e.payload()); err != nil {
		e.tb.Errorf("engine %s: publish: %v", e.id, err)
	}
	e.seq++
}

// withhold keeps the batch for replay and does not send it.
func (e *manualEngine) withhold() {
	if err := e.pub.Record("", e.seq, e.payload()); err != nil {
		e.tb.Errorf("engine %s: record: %v", e.id, err)
	}
	e.seq++
}

// forget resets the engine's state as a restart does: it holds no blocks, and its sequence is 0.
func (e *manualEngine) forget() {
	e.markers, e.pending, e.events = nil, nil, nil
	e.seq, e.replicated = 0, false
	if e.oracle != nil {
		e.oracle.Remove(e.id)
	}
	if e.before != nil {
		e.before()
	}
}

// restartInPlace restarts the engine without closing its sockets.
func (e *manualEngine) restartInPlace() {
	e.forget()
	if err := e.pub.ForgetReplay(); err != nil {
		e.tb.Errorf("engine %s: %v", e.id, err)
	}
}

// die closes the sockets and resets the engine. It returns the endpoints, which open can bind again.
func (e *manualEngine) die() (endpoint, replay string) {
	endpoint, replay = e.pub.Endpoint(), e.pub.ReplayEndpoint()
	e.close()
	e.forget()
	return endpoint, replay
}

// mark adds one marker block to the batch for each partition of the prompts, and removes the earlier markers.
// Frames of one partition are applied in order, so a visible marker proves that the earlier batches are
// applied there. The returned function returns "" once all markers are visible.
func (e *manualEngine) mark(prompts ...[]uint32) (missing func() string) {
	for _, m := range e.markers {
		e.remove(m, indexer.Device, 0)
	}
	e.markers = nil
	wanted := map[uint32]bool{}
	for _, p := range prompts {
		wanted[partitionOf(p)] = true
	}
	for _, at := range slices.Sorted(maps.Keys(wanted)) {
		m := make([]uint32, blockTokens)
		for {
			e.marked++
			n, _ := strconv.ParseUint(e.id, 10, 32)
			m[0], m[1], m[2] = 1<<31, e.marked, uint32(n)
			if partitionOf(m) == at {
				break
			}
		}
		e.markers = append(e.markers, m)
		e.store(m, 0, 1, indexer.Device)
	}
	markers := slices.Clone(e.markers)
	return func() string {
		for len(markers) > 0 {
			for _, url := range e.everywhere() {
				ans, err := tryQuery(url, e.model, markers[0])
				if err != nil || ans.Scores[e.id]["0"] != blockTokens {
					return fmt.Sprintf("the last batch of engine %s, number %d, is not applied at %s (%v)", e.id, e.seq-1, url, err)
				}
			}
			markers = markers[1:]
		}
		// An owner whose replica is not in sync yet forwards the query, so a marker that is visible there does
		// not prove that this owner has applied the batch.
		if !e.replicated && len(nodesOf(e.url)) > 1 {
			if what := e.unacknowledged(); what != "" {
				return what
			}
			e.replicated = true
		}
		return ""
	}
}

// unacknowledged returns "" once every owner has confirmed the last batch.
func (e *manualEngine) unacknowledged() string {
	l := listenerOf(e.tb, e.url, e.id)
	if l.Acknowledged == nil || *l.Acknowledged != e.seq-1 {
		return fmt.Sprintf("batch %d of engine %s is not acknowledged: %+v", e.seq-1, e.id, l)
	}
	return ""
}

func (e *manualEngine) everywhere() []string {
	if e.owners == nil {
		return nodesOf(e.url)
	}
	return e.owners()
}

// partitionOf returns the partition of a prompt of the first registered model.
func partitionOf(prompt []uint32) uint32 {
	const firstGroup = 1
	return shard.Layout{Partitions: shard.DefaultPartitions}.Partition(firstGroup, localsOf(prompt[:blockTokens])[0])
}

// settle publishes the pending batch and waits until it and all earlier ones are applied in the partitions of
// the prompts.
func (e *manualEngine) settle(prompts ...[]uint32) {
	e.tb.Helper()
	missing := e.mark(prompts...)
	e.send()
	await(e.tb, 20*time.Second, missing)
}

// awaitBatches waits until ingest has translated all batches of an engine that never restarted. It replaces
// settle in tests where the node may drop blocks, including markers.
func (e *manualEngine) awaitBatches() {
	e.tb.Helper()
	await(e.tb, 20*time.Second, func() string {
		if l := listenerOf(e.tb, e.url, e.id); l.Batches < e.seq {
			return fmt.Sprintf("%d of %d batches of engine %s have come", l.Batches, e.seq, e.id)
		}
		return ""
	})
}

// score returns the number of leading blocks of a prompt that the node credits to the engine.
func (e *manualEngine) score(prompt []uint32) int {
	e.tb.Helper()
	return queryPrompt(e.tb, e.url, e.model, prompt).Scores[e.id]["0"] / blockTokens
}

// queryPrompt queries a prompt without adapter or salt. It retries a marked response, which a cluster on a busy
// machine may give briefly.
func queryPrompt(tb testing.TB, url, model string, prompt []uint32) queryResponse {
	tb.Helper()
	return queryAccepting(tb, url, model, prompt, func([]string) bool { return false })
}

// queryAccepting is queryPrompt for a test whose own load causes some marks.
func queryAccepting(tb testing.TB, url, model string, prompt []uint32, expected func(missing []string) bool) (ans queryResponse) {
	tb.Helper()
	return queryWithin(tb, 10*time.Second, url, model, prompt, expected)
}

func queryWithin(tb testing.TB, limit time.Duration, url, model string, prompt []uint32, expected func(missing []string) bool) (ans queryResponse) {
	tb.Helper()
	await(tb, limit, func() string {
		var err error
		if ans, err = tryQuery(url, model, prompt); err != nil {
			tb.Fatalf("query: %v", err)
		}
		if ans.Partial && !expected(ans.Missing) || ans.Stale {
			return fmt.Sprintf("%s: partial %v, stale %v, missing %q", url, ans.Partial, ans.Stale, ans.Missing)
		}
		return ""
	})
	return ans
}

// tryQuery sends one query and returns errors instead of failing, because the node may have been killed.
func tryQuery(url, model string, prompt []uint32) (ans queryResponse, err error) {
	resp, err := http.Post(url+"/query", "application/json", bytes.NewReader(promptBody(model, prompt)))
	if err != nil {
		return ans, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return ans, err
	case resp.StatusCode != 200:
		return ans, fmt.Errorf("HTTP %d %s", resp.StatusCode, body)
	}
	return ans, json.Unmarshal(body, &ans)
}

func promptBody(model string, prompt []uint32) []byte {
	b := append(make([]byte, 0, 11*len(prompt)+64), `{"model_name":"`...)
	b = append(append(b, model...), `","token_ids":[`...)
	for i, tok := range prompt {
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendUint(b, uint64(tok), 10)
	}
	return append(b, "]}"...)
}
