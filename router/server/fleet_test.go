package server

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The prompt of a fleet has fleetBlocks blocks of fleetBlockSize tokens.
const fleetBlocks, fleetBlockSize = 256, 16

// fleetKind is a kind of model or prompt.
type fleetKind struct {
	name      string
	traits    catalog.Traits
	host      bool // workers hold their prefix, and some more blocks, in host memory too
	lookahead bool
	images    bool
	lora      string
	scattered bool // workers hold prefixes of 190 lengths, so that hardly any are in a set
}

var fleetKinds = []fleetKind{
	{name: "plain"},
	{name: "host", host: true},
	{name: "chunks", host: true, traits: catalog.Traits{Chunk: 16}},
	{name: "hybrid", traits: catalog.Traits{Hybrid: true}},
	{name: "hybrid-host", host: true, traits: catalog.Traits{Hybrid: true}},
	{name: "lookahead", lookahead: true},
	{name: "images", images: true},
	{name: "adapter", lora: "sql"},
}

// queryForm is a way to ask for scores.
type queryForm struct {
	name     string
	fields   map[string]any
	accept   string
	msgpack  bool
	sequence bool // the prompt is sent as sequence hashes
}

var queryForms = []queryForm{
	{name: "dynamo", fields: map[string]any{"model_name": "m"}},
	{name: "compact", fields: map[string]any{"model_name": "m"}, accept: api.CompactScores},
	{name: "draft", fields: map[string]any{"model": "m"}},
	{name: "mooncake", fields: map[string]any{"model": "m", "block_size": fleetBlockSize}},
	{name: "conductor", fields: map[string]any{"model": "m", "block_size": fleetBlockSize}, msgpack: true},
	{name: "top_k", fields: map[string]any{"model_name": "m", "top_k": 8}},
	{name: "sequence", fields: map[string]any{"model_name": "m"}, sequence: true},
	{name: "dynamo-prefixes", fields: map[string]any{"model_name": "m", "prefixes": true}},
	{name: "compact-prefixes", fields: map[string]any{"model_name": "m", "prefixes": true}, accept: api.CompactScores},
}

// fleet is a cluster with a real index. Every worker holds a prefix of one prompt, and neighbors differ in its length.
type fleet struct {
	*quietCluster
	kind   fleetKind
	index  *tree.Index
	tokens []uint32
	images []map[string]any
	locals []uint64
	// newSearcher may be replaced before the first query.
	newSearcher func() Searcher
}

func newFleet(t testing.TB, kind fleetKind, workers int) *fleet {
	index, err := tree.Open(tree.Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = index.Close() })
	f := &fleet{quietCluster: newQuietCluster(t, workers), kind: kind, index: index}
	f.newSearcher = func() Searcher {
		return NewLocalSearcher(index.NewReader(), func() uint64 { return f.view.Index })
	}
	group := f.view.Groups()[0].ID
	if kind.traits != (catalog.Traits{}) {
		if err := f.catalog.Learn(f.view.Index+1, group, kind.traits); err != nil {
			t.Fatal(err)
		}
		f.view = f.catalog.View()
	}
	f.bigram[group] = kind.lookahead
	f.makePrompt()

	w := index.NewWriter()
	defer w.Close()
	for slot := range indexer.Slot(workers) {
		if err := w.Write(f.frame(group, slot)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f *fleet) NewSearcher() Searcher { return f.newSearcher() }

func (f *fleet) makePrompt() {
	for i := range uint32(fleetBlocks * fleetBlockSize) {
		f.tokens = append(f.tokens, i*31)
	}
	var spans []blockhash.Span
	for offset := 100; f.kind.images && offset < 3000; offset += 700 {
		name := fmt.Sprint("image ", offset)
		f.images = append(f.images, map[string]any{"identifier": name, "offset": offset, "length": 576})
		spans = append(spans, blockhash.Span{Offset: offset, Length: 576, Hash: blockhash.ItemHash([]byte(name))})
	}
	content := blockhash.Content{Tokens: f.tokens, BlockSize: fleetBlockSize, Window: fleetBlockSize}
	if f.kind.lookahead {
		content.Window++
	}
	f.locals = content.WithSpans(spans).AppendLocals(nil, blockhash.NamespaceSeed(f.kind.lora, ""))
}

// deviceBlocks returns the blocks of the prompt that a slot has on the device.
func deviceBlocks(slot indexer.Slot) int { return 64 + 32*int(slot%4) }

// scatteredBlocks is the same for a scattered fleet.
func scatteredBlocks(slot indexer.Slot) int { return 20 + int(uint32(slot)*2654435761>>8)%190 }

// hostBlocks is the same for host memory.
func hostBlocks(slot indexer.Slot) int { return deviceBlocks(slot) + 40 }

// checkpointGap is the number of device blocks after a hybrid worker's checkpoint.
const checkpointGap = 8

// frame stores the blocks of one slot.
func (f *fleet) frame(group uint32, slot indexer.Slot) indexer.Frame {
	var b indexer.FrameBuilder
	partition := indexer.PartitionID(f.layout.Partition(group, f.locals[0]))
	b.Reset(indexer.Header{Group: indexer.GroupID(group), Partition: partition, Slot: slot, Incarnation: 1, AssignmentEpoch: 1, Sequence: 1})
	root := indexer.Parent{Kind: indexer.ParentRoot}
	if f.kind.traits.Hybrid {
		root.Anchor = indexer.HybridAnchor
	}
	device := deviceBlocks(slot)
	if f.kind.scattered {
		device = scatteredBlocks(slot)
	}
	tier, n := indexer.Device, device
	if f.kind.host {
		tier, n = indexer.Host, device+hostBlocks(slot)-deviceBlocks(slot)
	}
	locals, engines := b.Store(tier, 0, 0, root, n)
	copy(locals, f.locals)
	copy(engines, f.locals)
	if f.kind.host {
		b.Claim(indexer.Device, indexer.MakeRange(0, 0, device))
	}
	if f.kind.traits.Hybrid {
		b.Claim(indexer.DeviceCheckpoint, indexer.MakeRange(0, device-checkpointGap-1, 1))
	}
	if f.kind.traits.Hybrid && f.kind.host {
		b.Claim(indexer.HostCheckpoint, indexer.MakeRange(0, n-1, 1))
	}
	return b.Frame()
}

// router returns a new router for the fleet.
func (f *fleet) router(t testing.TB) *Router {
	r := New(Config{}, f, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// query returns a repeatable query for the fleet's prompt.
func (f *fleet) query(t testing.TB, r *Router, form queryForm) *once {
	fields := maps.Clone(form.fields)
	path := "/query"
	if form.sequence {
		path = "/query_by_hash"
		fields["seq_hashes"] = blockhash.AppendSequence(nil, f.locals)
	} else {
		fields["token_ids"] = f.tokens
		fields["lora_name"] = f.kind.lora
		fields["multimodal"] = f.images
	}
	marshal, contentType := json.Marshal, "application/json"
	if form.msgpack {
		marshal, contentType = msgpack.Marshal, "application/msgpack"
	}
	body, err := marshal(fields)
	if err != nil {
		t.Fatal(err)
	}
	o := newOnce(r, body)
	o.req.URL.Path = path
	o.req.Header.Set("Content-Type", contentType)
	o.req.Header.Set("Accept", form.accept)
	return o
}

// response runs the query and returns its body.
func (o *once) response(t testing.TB) []byte {
	o.body.pos = 0
	w := httptest.NewRecorder()
	o.handler.ServeHTTP(w, o.req)
	if w.Code != 200 {
		t.Fatal(w.Code, w.Body)
	}
	return w.Body.Bytes()
}

// BenchmarkFleet measures the router and the index, without a network, for 2,000 workers that share a prefix.
func BenchmarkFleet(b *testing.B) {
	kinds := append(slices.Clip(fleetKinds),
		fleetKind{name: "scattered", scattered: true},
		fleetKind{name: "scattered-host", scattered: true, host: true},
		fleetKind{name: "scattered-hybrid", scattered: true, traits: catalog.Traits{Hybrid: true}},
		fleetKind{name: "doubts"},
	)
	for _, kind := range kinds {
		b.Run(kind.name, func(b *testing.B) {
			f := newFleet(b, kind, 2000)
			if kind.name == "doubts" {
				f.setDoubts(b, f.view.Workers(), catalog.DoubtMissedStores)
			}
			r := f.router(b)
			for _, form := range queryForms {
				b.Run(form.name, func(b *testing.B) {
					o := f.query(b, r, askingForDoubts(form))
					if scores, err := api.ParseCompactScores(o.response(b), nil); form.accept != "" && err == nil {
						o.req.Header.Set(api.RankTableHeader, strconv.FormatUint(scores.Table.ID, 10))
					}
					size := len(o.response(b))
					b.ReportAllocs()
					began := processCPU(b)
					for b.Loop() {
						o.run(b)
					}
					b.ReportMetric(float64((processCPU(b)-began).Microseconds())/float64(b.N), "cpu-µs/op")
					b.ReportMetric(float64(size), "response-bytes")
				})
			}
		})
	}
}

func (f *fleet) clear(t *testing.T, slot indexer.Slot) {
	var b indexer.FrameBuilder
	b.Reset(f.frame(f.view.Groups()[0].ID, slot).Header())
	b.Clear(indexer.AllTiers)
	w := f.index.NewWriter()
	defer w.Close()
	if err := w.Write(b.Frame()); err != nil {
		t.Fatal(err)
	}
}
