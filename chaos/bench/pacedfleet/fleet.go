// Package pacedfleet plays thousands of workers in real time, each with its own sockets.
//
// Every worker holds one system prompt. A request stores its prompt below that in one batch, and
// then one block per decode batch. Each batch first evicts what no longer fits, oldest request
// first. No two requests share a block, so the right scores follow without a model of the index.
// With Config.OwnFirstBlocks, a request begins at the root instead.
// With Config.Turns, several requests in a row form a conversation, which is cached as one long request.
// Blocks follow from their position in a pool of tokens, so a cache takes memory only for each request.
//
// Events have the form that vLLM gives them (encoder.go), unless Config.Dynamo is set.
//
// The fleet shares its cores with what it measures. It therefore writes to its sockets directly,
// unless Config.Libzmq is set, and encodes tokens only once.
// The same Config and calls give the same events.
package pacedfleet

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Fleet is a set of workers. Only Close is safe for concurrent use.
type Fleet struct {
	Config
	workers       []*worker
	order         []int // of the workers' turns; unrelated to the order of registration
	random        *rand.Rand
	sockets       *sockets
	engines       *engines // nil without Config.Libzmq
	encoder       *encoder
	dynamoEncoder dynamoEncoder
	tokens        []uint32 // of all prompts
	recovery      string   // the address of all ranks' recovery server, with Config.Dynamo
	frames        []byte
	published     Totals
	warming       bool // batches are neither encoded nor sent

	steps, requests, marks int
}

type worker struct {
	publisher  *publisher     // nil with Config.Libzmq
	engine     *engineSockets // nil without it
	history    *history       // nil without Config.Libzmq or Config.Replay
	trails     []*trail       // of some evicted requests, then of cached; empty without history
	dynamo     *dynamoRank    // nil without Config.Dynamo
	servingURL string
	sequence   uint64
	clock      func() time.Time // nil = the system's

	cache  // of the device
	host   cache
	disk   cache
	scale  int    // of its prompts and caches
	phase  int    // batches since the last prompt
	turns  int    // left in the newest conversation
	marker span   // empty if there is none
	pinned []span // of applications
}

// Open opens the sockets. They close with Close, and all but libzmq's also when ctx ends.
func Open(ctx context.Context, c Config) (*Fleet, error) {
	c.PageSize, c.Batches = cmp.Or(c.PageSize, BlockSize), cmp.Or(c.Batches, RequestBatches)
	c.Model, c.Host = cmp.Or(c.Model, Model), cmp.Or(c.Host, "127.0.0.1")
	c.Parts = max(1, c.Parts)
	f := &Fleet{Config: c, requests: c.Part, random: rand.New(rand.NewPCG(1+c.Seed, 2)), sockets: newSockets(ctx)}
	f.sockets.host = c.Host
	f.encoder = newEncoder(c.Engine, c.PageSize)
	f.encoder.sharedBlocks = c.SharedTokens() / c.PageSize
	f.dynamoEncoder = f.newDynamoEncoder()
	var err error
	if c.Libzmq {
		if f.engines, err = openEngines(&c, f.encoder); err != nil {
			f.Close()
			return nil, fmt.Errorf("open the sockets of %d workers on %s: %w; check the address and ulimit -n", c.Workers, c.Host, err)
		}
	}
	f.order = f.random.Perm(c.Workers)
	for i := range c.Workers {
		w := &worker{phase: f.random.IntN(c.Batches), scale: 1}
		if i < c.Large {
			w.scale = LargeFactor
		}
		if f.engines != nil {
			w.engine = f.engines.all[i]
			w.history = &w.engine.history
		} else {
			w.publisher, err = f.sockets.publisher()
		}
		if err == nil && c.Replay && !c.Libzmq {
			w.history, err = f.sockets.replayer(f.encoder)
		}
		if err == nil && c.Serve {
			w.servingURL, err = f.sockets.engine()
		}
		if err != nil {
			f.Close()
			return nil, fmt.Errorf("open the sockets of worker %d of %d on %s: %w; check the address and ulimit -n", i+1, c.Workers, c.Host, err)
		}
		if c.Dynamo {
			w.dynamo = &dynamoRank{Identity: mockdynamo.Identity{Worker: uint64(i + 1), Publisher: 1<<52 + uint64(i)}}
		}
		f.workers = append(f.workers, w)
	}
	if !c.Dynamo {
		f.tokens = pool().tokens
		return f, nil
	}
	f.tokens = wideTokens()
	f.recovery, err = f.sockets.listen(func(l net.Listener) { mockdynamo.ServeStreams(f.sockets.ctx, l, f.recover) })
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Close closes all sockets.
func (f *Fleet) Close() {
	f.sockets.close()
	if f.engines != nil {
		f.engines.close()
	}
}

// Replace gives worker i a new endpoint and empty caches. It supports no Config with other sockets than publishers.
func (f *Fleet) Replace(i int) error {
	publisher, err := f.sockets.publisher()
	if err == nil {
		f.workers[i] = &worker{publisher: publisher, phase: f.workers[i].phase, scale: f.workers[i].scale}
	}
	return err
}

// ID returns the instance ID of worker i in a fleet without Config.IDPrefix.
func ID(i int) api.ID { return api.ID(strconv.Itoa(i + 1)) }

// Registration describes worker i. Without a replay endpoint, a lost batch shows in the scores.
func (f *Fleet) Registration(i int) client.Registration {
	w := f.workers[i]
	r := api.Registration{ServingURL: w.servingURL}
	if w.engine != nil {
		r.Endpoint = w.engine.endpoint
	} else {
		r.Endpoint = w.publisher.endpoint
	}
	if w.history != nil {
		r.Replay = w.history.endpoint
	}
	if w.dynamo != nil {
		r = w.dynamo.Registration(r.Endpoint, f.recovery)
		r.ServingURL = w.servingURL
	}
	r.UntrackedGroups = f.DoubtEvery > 0 && i%f.DoubtEvery == 0
	if f.Advertise != "" {
		advertised := strings.NewReplacer("//"+net.JoinHostPort(f.Host, ""), "//"+net.JoinHostPort(f.Advertise, ""))
		r.Endpoint, r.Replay = advertised.Replace(r.Endpoint), advertised.Replace(r.Replay)
	}
	return client.Registration{Instance: f.ID(i), Model: f.Model, Group: f.RoutingGroup, BlockSize: uint32(f.PageSize), Registration: r}
}

// Subscribed reports whether worker i has a subscriber.
func (f *Fleet) Subscribed(i int) bool {
	if e := f.workers[i].engine; e != nil {
		return e.hasSubscriber()
	}
	w := f.workers[i]
	return len(w.publisher.subscribers()) > 0 && (w.dynamo == nil || w.dynamo.dumpCount() > 0)
}

// Full reports whether worker i has reached its capacity.
func (f *Fleet) Full(i int) bool {
	w := f.workers[i]
	for tier, capacity := range f.tiers {
		if w.tier(tier).held < capacity*w.scale {
			return false
		}
	}
	return true
}

// tiers yields the tiers that the workers have, with their capacities.
func (f *Fleet) tiers(yield func(indexer.Tier, int) bool) {
	for tier, capacity := range [...]int{indexer.Device: f.Capacity, indexer.Host: f.HostCapacity, indexer.Disk: f.DiskCapacity} {
		present := capacity > 0 || indexer.Tier(tier) == indexer.Device
		if present && !yield(indexer.Tier(tier), capacity) {
			return
		}
	}
}

// Held returns the blocks of all workers. A block in two tiers counts once.
func (f *Fleet) Held() (blocks int) {
	for _, w := range f.workers {
		if blocks += max(w.held, w.host.held, w.disk.held); w.sequence > 0 {
			blocks += SystemTokens / f.PageSize
		}
		if w.marker.len() > 0 {
			blocks++
		}
	}
	return blocks
}
