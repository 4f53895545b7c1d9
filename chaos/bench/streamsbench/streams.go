// Package streamsbench sends chats through routers that run as processes, in real time.
//
// Streams measures the CPU that a router spends on a streamed chat: the proxy, the picker behind Envoy, and smg. Its
// mock engines compute at once. Queue overloads slow engines, and measures what the proxy's queue makes of that.
package streamsbench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"text/tabwriter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

const (
	model     = "bench"
	blockSize = 16
	// replayBuffer is vLLM's default number of batches kept for replay.
	replayBuffer   = 10000
	requestTimeout = 2 * time.Minute

	streamEngines, eventGap = 4, 20 * time.Millisecond
	streamEvent             = `data: {"id":"chatcmpl-0123456789abcdef","object":"chat.completion.chunk","created":1,"model":"` + model + `",` +
		`"choices":[{"index":0,"delta":{"content":" word"},"logprobs":null,"finish_reason":null}]}` + "\n\n"
)

// Traffic is chats that begin at a steady rate. With later turns, only those are measured.
type Traffic struct {
	Name               string
	Chats, Later       int // turns of each chat after its first
	Tokens, TurnTokens int // of the first prompt, and added by each turn; multiples of 100
	Events             int // of a response, besides its first and last
	Gap                time.Duration
}

// StreamTraffic has the mean lengths of Mooncake's conversation trace, and the prompts of a long agent session.
var StreamTraffic = []Traffic{
	{Name: "13,600 new tokens, 384 events", Chats: 200, Tokens: 13_600, Events: 382, Gap: 40 * time.Millisecond},
	{Name: "13,600 new tokens, 2 events", Chats: 200, Tokens: 13_600, Gap: 20 * time.Millisecond},
	{Name: "follow-up of 100,000 tokens, 2 events", Chats: 4, Later: 30, Tokens: 85_000, TurnTokens: 1000, Gap: 40 * time.Millisecond},
}

// trace lists the requests turn by turn.
func (t Traffic) trace() *trace.Trace {
	tr := &trace.Trace{TokensPerID: 100}
	ids := make([]uint32, t.Chats*(t.Tokens+t.Later*t.TurnTokens)/tr.TokensPerID)
	for i := range ids {
		ids[i] = uint32(i)
	}
	for turn := range t.Later + 1 {
		for chat := range slices.Chunk(ids, len(ids)/t.Chats) {
			tokens := t.Tokens + turn*t.TurnTokens
			tr.Requests = append(tr.Requests, trace.Request{Input: uint32(tokens), IDs: chat[:tokens/tr.TokensPerID]})
		}
	}
	return tr
}

// Streams describes a comparison of the routers' CPU.
type Streams struct {
	Programs
	Traffic  []Traffic
	Policies []Policy
	Repeats  int
	Log      *slog.Logger
}

// Run prints each router's CPU per request, as the median and range of interleaved repeats.
func (s Streams) Run(ctx context.Context, w io.Writer) error {
	return bench.Run(ctx, func(all *bench.Scenario) {
		if slices.Contains(s.Policies, SMG) {
			bench.Check(bench.OnlyLoopback("smg", "streams"))
		}
		table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
		fmt.Fprintln(table, "REQUEST\tROUTER\tCPU/REQUEST\tRANGE\tINDEX NODE, BESIDES")
		for _, t := range s.Traffic {
			var routers, nodes report.Series
			for _, p := range bench.Interleave(s.Repeats, s.Policies) {
				s.Log.Info("measuring", "request", t.Name, "router", p)
				all.Part(fmt.Sprintf("%s, %s", t.Name, p), func(one *bench.Scenario) {
					router, node := s.measure(ctx, one, t, p)
					routers.AddRuns(string(p), router)
					nodes.AddRuns(string(p), node)
				})
			}
			for _, p := range s.Policies {
				router := routers.Spreads()[string(p)]
				fmt.Fprintf(table, "%s\t%s\t%.2f ms\t%.2f to %.2f\t%.2f ms\n", t.Name, p, router.Median, router.Min, router.Max, report.Median(nodes.Figures[string(p)]))
			}
		}
		bench.Check(table.Flush())
	})
}

// measure returns the CPU milliseconds per request of a new router, and of its index node.
func (s Streams) measure(outer context.Context, run *bench.Scenario, t Traffic, p Policy) (router, node float64) {
	engines := mockengine.Config{
		Model:     model,
		BlockSize: blockSize,
		Hash:      mockengine.HashFast,
		Capacity:  1 << 16,
		Buffer:    replayBuffer,
		Hardware:  enginemodel.Sparse(),
	}
	fleet := bench.Must(mockfleet.Start(streamEngines, engines, t.front, s.Log))
	run.Cleanup(func() { bench.Check(fleet.Close()) })
	d := deploy(outer, run, s.Programs, p, fleet)
	tr, turnEnds := asChats(t.trace())
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: t.Chats, DisableCompression: true}, Timeout: requestTimeout}
	defer client.CloseIdleConnections()
	for turn := range t.Later + 1 {
		if turn == 1 { // the first turns count as start-up
			d.router.skipCPU()
			d.index.skipCPU()
		}
		var sending errgroup.Group
		for chat := range t.Chats {
			body := chatBody(tr, turn*t.Chats+chat, turnEnds)
			sending.Go(func() error { return stream(run, client, d.url+chatPath, body) })
			run.Sleep(t.Gap)
		}
		bench.Check(sending.Wait())
	}
	routers, index := d.finish()
	requests := float64(t.Chats * max(t.Later, 1))
	return 1e3 * routers.Seconds() / requests, 1e3 * index.Seconds() / requests
}

// front makes an engine finish each request on arrival, and lengthens its streams.
func (t Traffic) front(_ int, engine *mockengine.Server) http.Handler {
	var mu sync.Mutex
	var now time.Duration
	engine.OnRequest = func(time.Time) {
		mu.Lock()
		defer mu.Unlock()
		now += time.Hour
		_, _ = engine.Advance(now) // lost events only lower the scores
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { engine.ServeHTTP(&pacedStream{w, t.Events}, r) })
}

// pacedStream inserts events after the first one, eventGap apart.
type pacedStream struct {
	http.ResponseWriter
	events int
}

func (p *pacedStream) Unwrap() http.ResponseWriter { return p.ResponseWriter }

func (p *pacedStream) Write(data []byte) (int, error) {
	n, err := p.ResponseWriter.Write(data)
	for ; err == nil && p.events > 0 && bytes.HasPrefix(data, []byte("data:")); p.events-- {
		flushErr := http.NewResponseController(p.ResponseWriter).Flush()
		time.Sleep(eventGap)
		_, err = io.WriteString(p.ResponseWriter, streamEvent)
		err = errors.Join(flushErr, err)
	}
	return n, err
}
