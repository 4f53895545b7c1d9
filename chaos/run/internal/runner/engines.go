package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	model = "chaos"
	// Each engine serves about three requests per second, one batch each. An unused block is
	// evicted after about 6 s, and the buffers last about 4 s and 100 s.
	requestEvery = 40 * time.Millisecond
	capacity     = 128
	shortBuffer  = 12
	longBuffer   = 300
)

var fleet = []struct {
	format mockengine.Format
	buffer int
}{
	{mockengine.VLLMMap, longBuffer}, {mockengine.VLLMMap, longBuffer}, {mockengine.VLLMArray, longBuffer},
	{mockengine.SGLangMap, longBuffer},
	{mockengine.VLLMMap, shortBuffer}, {mockengine.SGLangArray, shortBuffer},
	{mockengine.VLLMMap, 0}, {mockengine.SGLangMap, 0},
	converted: {mockengine.SGLangMap, longBuffer},
}

// converted is the engine that publishes through a Dynamo worker. Its dumps make up for its short buffer.
const converted, dynamoBuffer = 8, 12

// silenceable is the engine whose replay endpoint SilenceReplay affects.
const silenceable = 1

type engine struct {
	*mockengine.Server
	relay *relay   // nil unless its replay endpoint can be silent
	held  []uint64 // by prompt, as last recorded
	down  bool

	// These are set only for the converted engine.
	dynamo       *mockdynamo.Rank
	recovery     string // the address of its recovery server
	stopRecovery func()
}

func (t *traffic) openEngine(w check.Worker, network transport.Network) (*mockengine.Server, error) {
	return mockengine.NewServer(mockengine.Config{
		Host: t.cfg.Host, Model: model, Formats: []mockengine.Format{mockengine.Format(w.Format)}, BlockSize: blockSize,
		Capacity: w.Capacity, Buffer: w.Buffer, NoReplay: w.Buffer == 0, AnnounceCopies: w.Duplicates, SingleRemovals: w.Duplicates,
	}, network)
}

func (t *traffic) openDynamoWorker(w check.Worker) (err error) {
	e := &engine{held: make([]uint64, len(t.prompts)), dynamo: mockdynamo.NewRank(mockdynamo.Identity{Worker: converted + 1, Publisher: 1}, dynamoBuffer)}
	if e.Server, err = t.openEngine(w, mockdynamo.Network(t.network, e.dynamo)); err != nil {
		return err
	}
	t.engines, t.h.Workers = append(t.engines, e), append(t.h.Workers, w)
	e.recovery, e.stopRecovery, err = mockdynamo.Serve(cmp.Or(t.cfg.Host, "127.0.0.1"), func(dst []byte, r dynamo.Request) []byte { return e.dynamo.Recover(dst, r.Body) })
	return err
}

func (t *traffic) openEngines() (err error) {
	for i, e := range fleet {
		w := check.Worker{
			Name: strconv.Itoa(i + 1), Format: string(e.format), Capacity: capacity, Buffer: e.buffer,
			Duplicates: e.format == mockengine.VLLMMap || e.format == mockengine.VLLMArray,
		}
		if i == converted {
			if err := t.openDynamoWorker(w); err != nil {
				return err
			}
			continue
		}
		server, err := t.openEngine(w, t.network)
		if err != nil {
			return err
		}
		opened := &engine{Server: server, held: make([]uint64, len(t.prompts))}
		t.engines = append(t.engines, opened)
		silent := t.cfg.SilentReplay && e.buffer == shortBuffer
		if silent || i == silenceable {
			if opened.relay, err = newRelay(server.Endpoint().Replay); err != nil {
				return err
			}
			opened.relay.silent.Store(silent)
		}
		if silent {
			w.Buffer = 0
			// No node ever gets this batch, so none knows that it has the whole stream.
			if err := server.Heartbeat(); err != nil {
				return err
			}
		}
		t.h.Workers = append(t.h.Workers, w)
	}
	t.spare, err = t.openEngine(t.h.Workers[0], t.network)
	return err
}

func (t *traffic) closeEngines() (err error) {
	for _, e := range t.engines {
		err = errors.Join(err, e.Close())
		if e.stopRecovery != nil {
			e.stopRecovery()
		}
		if e.relay != nil {
			err = errors.Join(err, e.relay.close())
		}
	}
	if t.spare != nil {
		err = errors.Join(err, t.spare.Close())
	}
	return errors.Join(err, t.network.Close())
}

func registration(worker, model string, e *mockengine.Server) client.Registration {
	at := e.Endpoint()
	return client.Registration{
		Instance: api.ID(worker), Model: model, BlockSize: blockSize,
		Registration: api.Registration{Endpoint: at.Publish, Replay: at.Replay},
	}
}

// serveRequests gives the engines requests in turn. Each output is unique.
func (t *traffic) serveRequests(ctx context.Context) {
	rng := rand.New(rand.NewPCG(t.cfg.Seed, 0))
	output := make([]uint32, blockSize+1)
	worker := 0
	every(ctx, requestEvery, func() {
		worker = (worker + 1) % len(t.engines)
		p := rng.IntN(len(t.prompts))
		for i := range output {
			output[i] = rng.Uint32N(1 << 17)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		if e := t.engines[worker]; !e.down {
			t.step(worker, p, func() error { return e.Serve(t.prompts[p].tokens, output) })
			t.lastServed = p
		}
	})
}

// step changes an engine and records its cache. The caller holds t.mu.
func (t *traffic) step(worker, served int, change func() error) {
	b := check.Batch{At: t.Now(), Worker: worker, Served: served}
	if err := change(); err != nil {
		t.h.Errors = append(t.h.Errors, fmt.Sprintf("engine %s: %v", t.h.Workers[worker].Name, err))
	}
	e := t.engines[worker]
	for p := range t.prompts {
		if held := e.Holds(t.prompts[p].keys); held != e.held[p] {
			e.held[p] = held
			b.Changes = append(b.Changes, check.Change{Prompt: p, Held: held})
		}
	}
	t.h.Batches = append(t.h.Batches, b)
}

// Workers returns the names of the engines.
func (t *traffic) Workers() (names []string) {
	for _, w := range t.h.Workers {
		names = append(names, w.Name)
	}
	return names
}

// RestartEngine ends an engine and starts it again after a delay, with an empty cache.
func (t *traffic) RestartEngine(ctx context.Context, worker string, down time.Duration) (evidence string, err error) {
	w := slices.Index(t.Workers(), worker)
	if w < 0 {
		return "", fmt.Errorf("restart engine %q: expected one of %q", worker, t.Workers())
	}
	e := t.engines[w]
	set := func(down bool, change func(context.Context) error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.step(w, check.NoPrompt, func() error { err = change(ctx); return err })
		e.down = down || err != nil
		if changes := t.h.Batches[len(t.h.Batches)-1].Changes; len(changes) > 0 {
			evidence = fmt.Sprintf("worker %s dropped the blocks of %d prompts", worker, len(changes))
		}
	}
	if set(true, e.Crash); err != nil {
		return "", err
	}
	transport.Sleep(ctx, down)
	set(false, e.Restart)
	return evidence, err
}

// OutrunReplay publishes empty batches until no earlier batch can be replayed.
func (t *traffic) OutrunReplay(ctx context.Context) {
	for range longBuffer {
		t.mu.Lock()
		for w, e := range t.engines {
			if !e.down {
				t.step(w, check.NoPrompt, e.Heartbeat)
			}
		}
		t.mu.Unlock()
		transport.Sleep(ctx, 3*time.Millisecond)
	}
}
