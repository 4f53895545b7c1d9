package server

import (
	"context"
	"errors"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// dumpChunk is the number of bytes that a dump buffers before it writes to the client.
const dumpChunk = 64 << 10

// dump serves GET /dump. It streams the whole index as Dynamo's router events: as one JSON object by default,
// or as one event per line with ?format=ndjson or Accept: application/x-ndjson. model_name and routing_group
// select groups, as for /workers.
//
// The blocks of one slot, partition and tier are a consistent snapshot. The dump as a whole is not.
func (c *call) dump() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	window, refusal := c.admitDump()
	if refusal != nil {
		return refusal
	}
	c.router.memory.dumping.Add(1)
	defer c.router.memory.dumping.Add(-1)
	var groups []*catalog.Group
	view := c.router.cluster.View()
	for _, g := range view.Groups() {
		if selected(params, g.Key.Model, g.Key.RoutingGroup) {
			groups = append(groups, g)
		}
	}
	d := dumper{c: c, window: window, view: view, keys: dumpKeys(view.Groups()), buf: c.out[:0], flow: http.NewResponseController(c.w)}
	if params.Get("format") == "ndjson" || strings.Contains(c.r.Header.Get("Accept"), "application/x-ndjson") {
		c.w.Header().Set("Content-Type", "application/x-ndjson")
		d.lines = true
	} else {
		c.w.Header().Set("Content-Type", "application/json")
	}
	c.code = http.StatusOK
	err = d.run(groups)
	c.out = d.buf
	if err != nil { // the status may be sent already, so only an abort can signal the failure
		c.router.log.Warn("dump aborted", "error", err)
		panic(http.ErrAbortHandler)
	}
	return nil
}

// dumpKeys returns the key "<model>:<group>" of each group. Names may contain colons, so two groups could get
// the same key. The model names of such groups are escaped (":" as %3A, "%" as %25).
func dumpKeys(groups []*catalog.Group) map[uint32]string {
	count := map[string]int{}
	key := func(g *catalog.Group) string { return g.Key.Model + ":" + g.Key.RoutingGroup }
	for _, g := range groups {
		count[key(g)]++
	}
	out := map[uint32]string{}
	for _, g := range groups {
		out[g.ID] = key(g)
		if count[key(g)] > 1 {
			out[g.ID] = strings.NewReplacer("%", "%25", ":", "%3A").Replace(g.Key.Model) + ":" + g.Key.RoutingGroup
		}
	}
	return out
}

// errClient wraps a failure to write to the client, which therefore cannot be reported in the dump.
var errClient = errors.New("client is gone")

// dumper writes one dump. It belongs to the request's goroutine.
type dumper struct {
	c      *call
	window dumpWindow
	view   *catalog.View            // the catalog when the dump began
	keys   map[uint32]string        // by group ID; see dumpKeys
	lines  bool                     // NDJSON
	buf    []byte                   // output that is not yet sent
	flow   *http.ResponseController // renews the write deadline

	// The group being dumped.
	group  *catalog.Group
	opened bool   // the group's JSON object has begun; unused for NDJSON
	event  uint64 // next event_id; restarts for each slot and tier
}

func (d *dumper) run(groups []*catalog.Group) error {
	if !d.lines {
		d.buf = append(d.buf, '{')
	}
	for _, g := range groups {
		if err := d.dumpGroup(g); err != nil {
			return err
		}
	}
	if !d.lines {
		d.buf = append(d.buf, '}')
	}
	return d.flush(0)
}

// dumpGroup writes one group: a pass over its slots for the device tier, then a pass for each lower tier that
// the first pass saw. A read error is written into the dump as the group's "error" field.
func (d *dumper) dumpGroup(g *catalog.Group) error {
	d.group = g
	d.opened = false
	err := d.passes()
	if err != nil && (errors.Is(err, errClient) || d.c.r.Context().Err() != nil) {
		return err
	}
	switch {
	case d.lines && err != nil:
		d.buf = append(d.head(append(d.buf, '{')), `,"error":`...)
		d.buf = append(wire.AppendString(d.buf, err.Error()), "}\n"...)
	case d.lines:
	case err != nil && !d.opened:
		d.buf = append(wire.AppendKey(d.buf, d.keys[g.ID]), `{"error":`...)
		d.buf = append(wire.AppendString(d.buf, err.Error()), '}')
	default:
		d.open()
		d.buf = append(d.buf, ']')
		if err != nil {
			d.buf = wire.AppendStringField(d.buf, "error", err.Error())
		}
		d.buf = append(d.buf, '}')
	}
	return nil
}

func (d *dumper) passes() error {
	seen, err := d.pass(indexer.Device)
	for t := indexer.Host; t < indexer.NumTiers && err == nil; t++ {
		if seen.Has(t) {
			_, err = d.pass(t)
		}
	}
	return err
}

// pass writes one tier of every slot and returns which tiers it saw.
func (d *dumper) pass(t indexer.Tier) (seen indexer.TierMask, err error) {
	var reading []*dumpedRank
	defer func() {
		for _, r := range reading {
			<-r.done
		}
	}()
	ctx, cancel := context.WithCancel(d.c.r.Context())
	defer cancel()
	writeWhile := func(more func() bool) error {
		for more() {
			r := reading[0]
			reading = slices.Delete(reading, 0, 1)
			<-r.done
			seen |= r.seen
			if err := d.write(t, r); err != nil {
				return err
			}
		}
		return nil
	}
	for _, w := range d.view.Workers() {
		if w.Group.ID != d.group.ID {
			continue
		}
		for _, r := range w.Ranks {
			if err := writeWhile(func() bool { return len(reading) >= d.ranksAtOnce() }); err != nil {
				return 0, err
			}
			reading = append(reading, d.read(ctx, t, w.Name, r))
		}
	}
	err = writeWhile(func() bool { return len(reading) > 0 })
	return seen, err
}

// ranksAtOnce divides maxDumpedRanks among the running dumps, because queries wait for the same links and lanes.
func (d *dumper) ranksAtOnce() int {
	part := maxDumpedRanks / int(d.c.router.memory.dumping.Load())
	return min(d.window.ranks(), max(part, 1))
}

// dumpedRank is one tier of a rank. The fields after done may be read once that is closed.
type dumpedRank struct {
	instance string
	rank     uint32
	done     chan struct{}
	extents  []indexer.Extent
	blocks   uint64           // in the extents
	seen     indexer.TierMask // all tiers of the rank
	err      error
}

// read begins to read one tier of a rank.
func (d *dumper) read(ctx context.Context, t indexer.Tier, instance string, r catalog.Rank) *dumpedRank {
	out := &dumpedRank{instance: instance, rank: r.Rank, done: make(chan struct{})}
	go func() {
		defer close(out.done)
		defer func() { // the handler cannot recover a panic of this goroutine
			if cause := recover(); cause != nil {
				d.c.router.log.Error("dump panicked", "worker", instance, "rank", r.Rank, "cause", cause, "stack", string(debug.Stack()))
				out.err = errors.New("internal error")
			}
		}()
		out.err = d.c.router.cluster.DumpSlot(ctx, indexer.GroupID(d.group.ID), indexer.Slot(r.Slot), r.Incarnation, func(s indexer.Extent) error {
			out.seen |= s.BlockTiers()
			if s.BlockTiers().Has(t) {
				s.Path = nil
				s.Locals = slices.Clone(s.Locals)
				s.Engines = slices.Clone(s.Engines)
				out.extents = append(out.extents, s)
				out.blocks += uint64(len(s.Locals))
			}
			return nil
		})
	}()
	return out
}

// write writes the extents of a rank that has been read, also those before an error.
func (d *dumper) write(t indexer.Tier, r *dumpedRank) error {
	d.window.include(r.blocks) // a rank may have grown since the admission
	d.event = 0
	return errors.Join(r.err, parentsFirst(r.extents, func(s indexer.Extent) error { return d.stored(t, r.instance, r.rank, s) }))
}

// stored writes an extent as one stored event.
func (d *dumper) stored(t indexer.Tier, instance string, rank uint32, s indexer.Extent) error {
	if d.lines {
		d.buf = d.head(append(d.buf, '{'))
		d.buf = append(d.buf, `,"event":`...)
	} else {
		d.open()
		d.buf = wire.Comma(d.buf)
	}
	b := append(d.buf, `{"worker_id":`...)
	b = wire.AppendID(b, instance)
	b = wire.AppendStringField(b, "storage_tier", query.TierNames[t])
	b = wire.AppendUint(append(b, `,"event":{"event_id":`...), d.event)
	b = wire.AppendUint(append(b, `,"dp_rank":`...), uint64(rank))
	b = append(b, `,"data":{"stored":{"parent_hash":`...)
	if s.Parent.Root {
		b = append(b, "null"...)
	} else {
		b = wire.AppendUint(b, s.Parent.Engine)
	}
	b = append(b, `,"start_position":null,"blocks":[`...)
	for i := range s.Locals {
		b = wire.AppendUint(append(wire.Comma(b), `{"block_hash":`...), s.Engines[i])
		b = wire.AppendUint(append(b, `,"tokens_hash":`...), s.Locals[i])
		b = append(b, `,"mm_extra_info":null}`...)
		d.buf = b
		if len(b) >= dumpChunk {
			if err := d.flush(1); err != nil {
				return err
			}
			b = d.buf
		}
	}
	d.buf = append(b, "]}}}}"...)
	if d.lines {
		d.buf = append(d.buf, "}\n"...)
	}
	d.event++
	return nil
}

// open begins the object of the group, once.
func (d *dumper) open() {
	if d.opened {
		return
	}
	d.opened = true
	d.buf = append(wire.AppendKey(d.buf, d.keys[d.group.ID]), `{"block_size":`...)
	d.buf = wire.AppendUint(d.buf, uint64(d.group.BlockSize))
	d.buf = wire.AppendStringField(d.buf, "model_name", d.group.Key.Model)
	d.buf = wire.AppendStringField(d.buf, "routing_group", d.group.Key.RoutingGroup)
	d.buf = append(d.buf, `,"events":[`...)
}

// head appends the group fields that every NDJSON line has.
func (d *dumper) head(b []byte) []byte {
	b = wire.AppendStringField(b, "key", d.keys[d.group.ID])
	b = wire.AppendUintField(b, "block_size", uint64(d.group.BlockSize))
	b = wire.AppendStringField(b, "model_name", d.group.Key.Model)
	return wire.AppendStringField(b, "routing_group", d.group.Key.RoutingGroup)
}

// flush sends all but the last keep bytes of the buffer; comma needs the last byte. It renews the write
// deadline, so a dump has no time limit while the client keeps reading.
func (d *dumper) flush(keep int) error {
	// The error is ignored, because a test's recorder supports no deadlines.
	_ = d.flow.SetWriteDeadline(time.Now().Add(d.c.router.cfg.WriteTimeout))
	n := len(d.buf) - keep
	if _, err := d.c.w.Write(d.buf[:n]); err != nil {
		return errors.Join(errClient, err)
	}
	d.buf = d.buf[:copy(d.buf, d.buf[n:])]
	return nil
}

// parentsFirst visits each extent after the one that holds its parent block. Dynamo drops
// a stored event whose parent it has not seen, and the index dumps by run number.
func parentsFirst(extents []indexer.Extent, visit func(indexer.Extent) error) error {
	holder := make(map[uint64]int, len(extents)) // parent hash to 1 + the extent that holds it
	for _, s := range extents {
		if !s.Parent.Root {
			holder[s.Parent.Engine] = 0
		}
	}
	for i, s := range extents {
		for _, hash := range s.Engines {
			if _, isParent := holder[hash]; isParent {
				holder[hash] = i + 1
			}
		}
	}
	taken := make([]bool, len(extents))
	var chain []int
	for i := range extents {
		chain = chain[:0]
		for i >= 0 && !taken[i] {
			taken[i] = true
			chain = append(chain, i)
			if extents[i].Parent.Root {
				break
			}
			i = holder[extents[i].Parent.Engine] - 1
		}
		for _, i := range slices.Backward(chain) {
			if err := visit(extents[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
