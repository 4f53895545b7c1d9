package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

const (
	// adoptTimeout bounds one takeover; ingest gives up after AdoptTimeout, which is longer.
	adoptTimeout = 20 * time.Second
	// askOwner bounds the call of one node: it answers when it has applied what it has
	// received, or it is as good as dead.
	askOwner = 2 * time.Second
	// aliveLook is how often it is looked whether gossip still calls that node alive.
	aliveLook = 20 * time.Millisecond
	// adoptAtOnce is how many slots are taken over at the same time: each has the dump of a
	// slot in memory.
	adoptAtOnce = 4
)

// takeover implements ingest.Takeover (rules T1, T2): fence, compare, dump, go on.
type takeover struct {
	m    *Member
	room chan struct{} // of adoptAtOnce
}

// Adopt implements ingest.Takeover.
func (t *takeover) Adopt(group indexer.GroupID, slot indexer.Slot, life, tenure uint64, done func(ingest.Inheritance, error)) {
	t.m.pending.Go(func() {
		l := copywire.SlotLife{Group: group, Slot: slot, Life: life}
		var deadline time.Time
		// The first attempt trusts gossip, so that a failover does not wait for the dead node.
		for live := t.m.seemsAlive; ; live = t.m.reachable {
			in, err := t.once(l, tenure, live, &deadline)
			if !errors.Is(err, errAbsent) || time.Until(deadline) < askAgain || !t.m.wait(t.m.life, askAgain) {
				done(in, err)
				return
			}
		}
	})
}

// errAbsent: owners that may have more of a slot do not answer, and may only not have
// started yet.
var errAbsent = errors.New("owners cannot be reached")

const (
	// When all nodes of a cluster are started, this one may be the first. Until absentWait
	// after its start it waits for all owners, since one of them may be further; until
	// lostWait for those without whom a part of the slot is nowhere. askAgain is how often
	// it looks.
	absentWait = 4 * time.Second
	lostWait   = 15 * time.Second
	askAgain   = 200 * time.Millisecond
)

// reachable reports whether gossip or the link shows a member alive. Gossip alone must not cost a
// worker's blocks: this node may be cut off from it, and a node that returns from a network
// partition announces the deaths of healthy nodes.
func (m *Member) reachable(name string) bool {
	x, _ := m.control.View().Member(name)
	return m.seemsAlive(name) || x.Stuck == "" && m.fanout.Responds(name)
}

// wait reports that the time is over, and not ctx.
func (m *Member) wait(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// once makes one attempt. The first sets the deadline, and waiting in the queue extends it: a
// takeover that times out costs the slot's blocks.
func (t *takeover) once(l copywire.SlotLife, tenure uint64, live func(name string) bool, deadline *time.Time) (ingest.Inheritance, error) {
	queued := time.Now()
	if deadline.IsZero() {
		*deadline = queued.Add(adoptTimeout)
	}
	select {
	case t.room <- struct{}{}:
		defer func() { <-t.room }()
	case <-t.m.life.Done():
		return ingest.Inheritance{}, t.m.life.Err()
	}
	*deadline = deadline.Add(time.Since(queued))
	ctx, cancel := context.WithDeadline(t.m.life, *deadline)
	defer cancel()
	return t.adopt(ctx, l, tenure, live)
}

func (t *takeover) adopt(ctx context.Context, l copywire.SlotLife, tenure uint64, live func(name string) bool) (in ingest.Inheritance, err error) {
	stripe := t.m.control.View().SlotStripe(uint32(l.Group), uint32(l.Slot))
	found, err := t.fence(ctx, l, tenure, stripe, live)
	if err != nil {
		return in, err
	}
	best, err := t.choose(t.m.control.View(), found, stripe, t.m.reachable)
	if err != nil {
		return in, err
	}
	if in.Parts, err = t.dump(ctx, l, found, best); err != nil {
		return in, err
	}
	have := map[string][]copywire.Label{}
	at := make([]uint64, len(best))
	for p, b := range best {
		at[p] = b.label.Sequence
	}
	for name, f := range found { // each is fenced off, whatever it has
		have[name] = slices.DeleteFunc(slices.Clone(f.copies), func(x copywire.Label) bool {
			b := best[x.Partition].label
			return x.Tenure != b.Tenure || x.Sequence != b.Sequence
		})
	}
	t.awaitSessions(ctx, have)
	if err := t.m.fanout.Adopt(l, tenure, have, at); err != nil {
		return in, err
	}
	for p := range best {
		in.Parts[p].Cursor = at[p]
	}
	// Copies with equal labels are equal (invariant I2), so what the cursor of one node says
	// of its copy holds for the others too.
	for name, equal := range have {
		c := found[name].cursor
		if c.Life != l.Life {
			continue
		}
		for _, x := range equal {
			part := &in.Parts[x.Partition]
			part.Cursor = max(part.Cursor, c.Sequence)
		}
		in.Cursors = append(in.Cursors, ingest.Cursor{Group: c.Group, Slot: c.Slot, Life: c.Life, Tenure: c.Tenure, Sequence: c.Sequence, Digest: c.Digest})
	}
	t.retell(l, tenure, in)
	return in, nil
}

// retell tells the owners from where the slot goes on. Those that are filled have no
// cursor of their own or one that does not hold any more; without this they would have
// none until the engine has proved itself, and another restart before that would cost
// the content.
func (t *takeover) retell(l copywire.SlotLife, tenure uint64, in ingest.Inheritance) {
	if len(in.Cursors) == 0 {
		return
	}
	low := slices.MinFunc(in.Cursors, func(a, b ingest.Cursor) int { return cmp.Compare(a.Sequence, b.Sequence) })
	for _, p := range in.Parts {
		if p.Cursor < low.Sequence {
			return // it does not hold for this one; the slot starts over
		}
	}
	t.m.fanout.AppendCursor(copywire.Cursor{SlotLife: l, Tenure: tenure, Sequence: low.Sequence, Digest: low.Digest})
}

// labels are what one node has of a slot.
type labels struct {
	cursor copywire.Cursor
	copies []copywire.Label // of partitions that the node owns
}

// fence asks every node that may have something of the slot, and is alive, to take
// nothing of older tenures any more, and what it has.
func (t *takeover) fence(ctx context.Context, l copywire.SlotLife, tenure uint64, stripe shard.StripeSet, live func(name string) bool) (map[string]labels, error) {
	m := t.m
	found := map[string]labels{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var refused error
	v := m.control.View()
	method, handler := copywire.MethodAdopt, m.owner.Methods()[copywire.MethodAdopt]
	handover := transfer.Released(v, uint32(l.Group), uint32(l.Slot), tenure)
	if handover {
		method, handler = methodAdoptHandover, m.serveAdoptHandover
	}
	for _, x := range v.Members {
		if x.Name != m.cfg.Self.Name && !m.alive(x.Name) && !live(x.Name) {
			continue
		}
		wg.Go(func() {
			cctx, cancel := context.WithTimeout(ctx, askOwner)
			defer cancel()
			m.untilDead(cctx, x.Name, live, cancel)
			var got copywire.Labels
			raw, err := m.ask(cctx, x.Name, method, handler, copywire.AdoptRequest{SlotLife: l, Tenure: tenure}.Append(nil))
			if err == nil {
				got, err = copywire.DecodeLabels(raw)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case errors.Is(err, owner.ErrTenure), errors.Is(err, owner.ErrLife):
				refused = err
			case err != nil && x.Name == m.cfg.Self.Name:
				// What was sent here before is on its way to the index, and would come behind what
				// this node writes from now on.
				refused = fmt.Errorf("%w: this node itself: %w", errAbsent, err)
			case err != nil:
				m.log.Warn("cannot get a slot's state from an owner", "owner", x.Name, "slot", l, "error", err)
			default:
				if handover {
					got = onlyCurrent(got)
				}
				// What is left at a former owner has nothing of the batches since, although its
				// node's cursor says so.
				found[x.Name] = labels{got.Cursor, slices.DeleteFunc(got.Copies, func(c copywire.Label) bool {
					return int(c.Partition) >= len(v.Owners) || !ownerIn(v, c.Partition, stripe, x.Name)
				})}
			}
		})
	}
	wg.Wait()
	if refused != nil {
		return nil, refused
	}
	return found, nil
}

// untilDead calls cancel when a node is taken for dead, as long as ctx lasts: the leader may
// have heard of the death before this node did, and who is dead is not worth askOwner.
func (m *Member) untilDead(ctx context.Context, name string, live func(name string) bool, cancel func()) {
	if name == m.cfg.Self.Name {
		return
	}
	m.pending.Go(func() {
		for m.wait(ctx, aliveLook) {
			if !live(name) {
				cancel()
				return
			}
		}
	})
}

// ownerIn reports whether the log calls a node an owner of a stripe, whatever process it
// is. Targets of changes are none: they may have something left from before.
func ownerIn(v *state.View, p indexer.PartitionID, stripe shard.StripeSet, name string) bool {
	return v.Owned(uint32(p), name)&stripe != 0
}

// best is the copy that a partition is continued from.
type best struct {
	node  string
	label copywire.Label
}

// choose takes, for every partition, the copy with the highest label. Whether the log
// calls its owner ready does not matter: a label is only given to a copy that is whole up
// to it, and after a restart of all nodes nobody is ready.
func (t *takeover) choose(v *state.View, found map[string]labels, stripe shard.StripeSet, reachable func(name string) bool) ([]best, error) {
	out := make([]best, len(v.Owners))
	young := time.Since(t.m.began)
	for p := 0; young < absentWait && p < len(v.Owners); p++ {
		if missing(v.Owners[p], stripe, found, func(string) bool { return true }) {
			return nil, fmt.Errorf("%w: partition %d", errAbsent, p)
		}
	}
	names := slices.Sorted(maps.Keys(found))
	if i := slices.Index(names, t.m.cfg.Self.Name); i > 0 { // this node first: its dump costs no call
		names = slices.Concat(names[i:i+1], names[:i], names[i+1:])
	}
	// A live owner that has not responded may only be slow.
	expected := func(name string) bool { return young < lostWait || reachable(name) }
	for _, name := range names {
		for _, x := range found[name].copies {
			if b := &out[x.Partition]; b.node == "" || x.Tenure > b.label.Tenure || x.Tenure == b.label.Tenure && x.Sequence > b.label.Sequence {
				*b = best{name, x}
			}
		}
	}
	for p := range out {
		if out[p].node == "" && missing(v.Owners[p], stripe, found, expected) {
			return nil, fmt.Errorf("%w: partition %d", errAbsent, p)
		}
		if out[p].node == "" {
			return nil, fmt.Errorf("no in-sync replica of partition %d is reachable", p)
		}
	}
	return out, nil
}

// missing reports that an owner of the stripe has not said what it has, and is expected to.
func missing(owners []state.Owner, stripe shard.StripeSet, found map[string]labels, expected func(name string) bool) bool {
	return slices.ContainsFunc(owners, func(o state.Owner) bool {
		_, ok := found[o.Name]
		return !ok && o.Stripes()&stripe != 0 && expected(o.Name)
	})
}

// dump gets the content of the chosen copies.
func (t *takeover) dump(ctx context.Context, l copywire.SlotLife, found map[string]labels, chosen []best) ([]translate.Inherited, error) {
	m := t.m
	byNode := map[string][]indexer.PartitionID{}
	for p, b := range chosen {
		byNode[b.node] = append(byNode[b.node], indexer.PartitionID(p))
	}
	out := make([]translate.Inherited, len(chosen))
	for name, parts := range byNode {
		var copies []copywire.Copy
		var err error
		if name == m.cfg.Self.Name {
			var raw []byte
			if raw, err = m.owner.Peek(ctx, l, parts); err == nil {
				copies, err = copywire.DecodeCopies(raw)
			}
		} else {
			copies, err = copywire.Peek(ctx, m.caller(name), copywire.PeekRequest{SlotLife: l, Partitions: parts}, maxDump)
		}
		if err != nil {
			return nil, fmt.Errorf("dump at %s: %w", name, err)
		}
		have := 0
		for _, c := range copies {
			if int(c.Partition) >= len(chosen) || chosen[c.Partition].node != name {
				continue
			}
			if b := chosen[c.Partition]; !c.Open || c.Tenure != b.label.Tenure || c.Sequence != b.label.Sequence {
				return nil, fmt.Errorf("the copy of partition %d at %s has changed", c.Partition, name)
			}
			out[c.Partition] = translate.Inherited{Partition: c.Partition, Stretches: c.Stretches}
			have++
		}
		if have != len(parts) {
			return nil, fmt.Errorf("%s gave %d of %d partitions", name, have, len(parts))
		}
	}
	return out, nil
}

// awaitSessions waits a little until something can be sent to those who have copies and are
// alive: a process that has just started may not have reached them yet.
func (t *takeover) awaitSessions(ctx context.Context, have map[string][]copywire.Label) {
	const patience, look = 3 * time.Second, 20 * time.Millisecond
	for end := time.Now().Add(patience); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(look) {
		up := true
		for name := range have {
			up = up && (t.m.fanout.Up(name) || !t.m.seemsAlive(name))
		}
		if up {
			return
		}
	}
}
