package dynamo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/client"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const askTimeout = 5 * time.Second

var (
	// errRefused marks a failed check that waiting does not repair.
	errRefused = errors.New("does not serve the model")
	errEnded   = errors.New("refuses connections")
)

type scoredRank struct {
	Worker uint64 `msgpack:"worker_id"`
	Rank   uint32 `msgpack:"dp_rank"`
}

// heldBlocks has the leading blocks of a prompt that each rank holds.
type heldBlocks map[scoredRank]int

func (h heldBlocks) best() (most int) {
	for _, n := range h {
		most = max(most, n)
	}
	return most
}

// scores is an indexer's response. It has no zeros.
type scores struct {
	device, anyTier heldBlocks
	roundTrip       time.Duration
}

// testMark ends a test query to a query server, which must not take it for a frontend's. It is the field Test in msgpack.
const testMark = "\xaekvcluster_test\xc3"

func isTest(r plane.Request) bool { return bytes.HasSuffix(r.Body, []byte(testMark)) }

func testQuery(model string, hashes []uint64, marked bool) []byte {
	body, _ := msgpack.Marshal(struct { // these types always encode
		Model      string   `msgpack:"model_name"`
		Hashes     []uint64 `msgpack:"block_hashes"`
		DeviceOnly bool     `msgpack:"device_only"`
		Test       bool     `msgpack:"kvcluster_test,omitempty"`
	}{Model: model, Hashes: append([]uint64{}, hashes...), Test: marked})
	return body
}

// ask queries an indexer as a frontend does.
func ask(ctx context.Context, caller *plane.Caller, indexer entry, model string, hashes []uint64) (scores, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	address, path, _ := strings.Cut(indexer.Transport.TCP, "/")
	body := testQuery(model, hashes, indexer.ours())
	began := time.Now()
	response, err := caller.Call(ctx, plane.Call{Address: address, Path: path, Body: body})
	result := scores{device: heldBlocks{}, anyTier: heldBlocks{}, roundTrip: time.Since(began)}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return scores{}, fmt.Errorf("the indexer at %.80q %w", address, errEnded)
	}
	type hit struct {
		Rank   scoredRank `msgpack:"Rank"`
		Blocks uint32     `msgpack:"Blocks"`
	}
	type tier struct {
		Scores []hit `msgpack:"scores"`
		Hits   []hit `msgpack:"hits"`
	}
	var r struct {
		Error        string `msgpack:"Error"`
		TieredScores *struct {
			Device tier `msgpack:"device"`
			Lower  []struct {
				Name string `msgpack:"Name"`
				Tier tier   `msgpack:"Tier"`
			} `msgpack:"lower_tier"`
		} `msgpack:"TieredScores"`
	}
	if err == nil {
		err = msgpack.Unmarshal(response, &r)
	}
	if err != nil {
		return scores{}, fmt.Errorf("cannot query the indexer at %.80q: %s", address, client.Printable(err.Error()))
	}
	if r.TieredScores == nil {
		return scores{}, fmt.Errorf("the indexer at %.80q %w %.80q: %.200q", address, errRefused, model, r.Error)
	}
	add := func(held heldBlocks, hits []hit) {
		for _, h := range hits {
			if h.Blocks > 0 {
				held[h.Rank] += int(h.Blocks)
			}
		}
	}
	add(result.device, r.TieredScores.Device.Scores)
	add(result.anyTier, r.TieredScores.Device.Scores)
	for _, lower := range r.TieredScores.Lower {
		add(result.anyTier, lower.Tier.Hits)
	}
	return result, nil
}

// askAll returns the first failure of an empty query for each model.
func askAll(ctx context.Context, caller *plane.Caller, indexer entry, models []string) error {
	for _, model := range models {
		if _, err := ask(ctx, caller, indexer, model, nil); err != nil {
			return err
		}
	}
	return nil
}

// probes has the result of askAll for each indexer, by its address and path.
type probes map[string]error

// probe queries all indexers at once, because a dead host takes askTimeout.
func (w *switcher) probe(ctx context.Context, candidates []entry, models []string) probes {
	failures := probes{}
	var mu sync.Mutex
	var running sync.WaitGroup
	for _, e := range distinct(candidates) {
		running.Go(func() {
			err := askAll(ctx, &w.caller, e, models)
			mu.Lock()
			defer mu.Unlock()
			failures[e.Transport.TCP] = err
		})
	}
	running.Wait()
	return failures
}

func (p probes) serves(e entry) bool { return p[e.Transport.TCP] == nil }

// mayServe is also true of an indexer that does not respond, because the frontends may still reach it.
func (p probes) mayServe(e entry) bool {
	err := p[e.Transport.TCP]
	return !errors.Is(err, errEnded) && !errors.Is(err, errRefused)
}

// health returns the health that a switch acts on. A query server that the switch does not reach keeps its records
// only if it belongs to the chosen side.
func (p probes) health(e entry, back bool) health {
	err, probed := p[e.Transport.TCP]
	switch {
	case !probed:
		return unverified
	case err == nil:
		return healthy
	case e.ours() && !back && p.mayServe(e):
		return unverified
	}
	return broken
}

func (p probes) failures(entries []entry) (err error) {
	for _, e := range distinct(entries) {
		err = errors.Join(err, p[e.Transport.TCP])
	}
	return err
}
