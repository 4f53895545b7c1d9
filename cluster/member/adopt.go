package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport/link"
)

const (
	// adoptTimeout limits an adoption that does not advance. Ingest's own AdoptTimeout is longer.
	adoptTimeout = 20 * time.Second
	// fenceTimeout limits the fence RPC to one node. The node responds once it has applied the frames
	// that it has received. A node that takes longer is skipped in this attempt, unless it is only slow.
	fenceTimeout = 2 * time.Second
	// alivePollInterval is how often that node's liveness is checked during the RPC.
	alivePollInterval = 20 * time.Millisecond
)

// adopter implements ingest.Takeover (rules T1, T2). To adopt a slot, it fences the owners, compares their
// applied positions, dumps the most advanced replicas and passes them to the fanout. It is safe for
// concurrent use.
type adopter struct{ m *Member }

// Adopt implements ingest.Takeover.
func (t *adopter) Adopt(group indexer.GroupID, slot indexer.Slot, incarnation, epoch uint64, done func(ingest.Inheritance, error)) {
	t.m.pending.Go(func() {
		l := copywire.SlotLife{Group: group, Slot: slot, Life: incarnation}
		var deadline time.Time
		began := time.Now()
		// The first attempt trusts gossip, so that a failover does not wait for the dead node.
		for live := t.m.seemsAlive; ; live = t.m.reachable {
			err := t.attempt(l, epoch, live, &deadline, func(in ingest.Inheritance) { done(in, nil) })
			if err == nil {
				return
			}
			busy := errors.Is(err, owner.ErrBusy) // with the dumps of other slots
			if busy && time.Since(began) < admission.MaxRenewal {
				deadline = time.Now().Add(adoptTimeout)
			}
			retry := busy || errors.Is(err, errAbsent) || errors.Is(err, link.ErrLost)
			if !retry || time.Until(deadline) < adoptRetryDelay || !t.m.wait(t.m.runCtx, adoptRetryDelay) {
				done(ingest.Inheritance{}, err)
				return
			}
		}
	})
}

// errAbsent means that owners which may have newer data for a slot did not respond. They may only be slow
// or still starting, so the adoption is retried.
var errAbsent = errors.New("owners cannot be reached")

const (
	// When the whole cluster starts, this node may be the first. For absentWait after its start it waits
	// for all owners, because any of them may have a higher position. Until lostWait it waits for the
	// owners of partitions that have no other replica. adoptRetryDelay is the delay between attempts.
	absentWait      = 4 * time.Second
	lostWait        = 15 * time.Second
	adoptRetryDelay = 200 * time.Millisecond
)

// reachable reports whether gossip or the link shows a member alive. Gossip alone must not cause the loss
// of a worker's blocks: this node may be isolated from gossip, and a node that returns from a network
// partition announces healthy nodes as dead.
func (m *Member) reachable(name string) bool {
	x, _ := m.control.View().Member(name)
	return m.seemsAlive(name) || x.Stuck == "" && m.fanout.Responds(name)
}

// wait sleeps for d. It returns false if ctx ends first.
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

// attempt makes one attempt at an adoption. The first attempt sets the deadline. Time spent waiting for
// admission extends it, because an adoption that times out loses the slot's blocks. use builds the translator, so it
// runs within the admission.
func (t *adopter) attempt(l copywire.SlotLife, epoch uint64, live func(name string) bool, deadline *time.Time, use func(ingest.Inheritance)) error {
	queued := time.Now()
	if deadline.IsZero() {
		*deadline = queued.Add(adoptTimeout)
	}
	if err := t.m.admission.Acquire(t.m.runCtx, admission.Adoption); err != nil {
		return err
	}
	defer t.m.admission.Release(admission.Adoption)
	*deadline = deadline.Add(time.Since(queued))
	memory := t.m.admission.Buffers.Open(buffers.Adoption)
	defer memory.Release()
	in, err := t.adopt(*deadline, l, epoch, live, memory)
	if err == nil {
		use(in)
	}
	return err
}

// adoptedSince reports whether this node's adoptions have advanced.
func (m *Member) adoptedSince(t time.Time) bool {
	return m.admission.Buffers.AdvancedSince(buffers.Adoption, t)
}

// adopting reports whether a member's adoptions are advancing.
func (m *Member) adopting(name string) bool {
	if name == m.cfg.Self.Name {
		return m.adoptedSince(time.Now().Add(-noticeTTL))
	}
	return m.notices.of(name).Adopting
}

func (t *adopter) adopt(fenceBy time.Time, l copywire.SlotLife, epoch uint64, live func(name string) bool, memory *buffers.Buffer) (in ingest.Inheritance, err error) {
	ctx, cancel := context.WithDeadline(t.m.runCtx, fenceBy)
	defer cancel()
	stripe := t.m.control.View().SlotStripe(uint32(l.Group), uint32(l.Slot))
	reports, err := t.fence(ctx, l, epoch, stripe, live)
	if err != nil {
		return in, err
	}
	v := t.m.control.View()
	best, err := t.choose(v, reports, stripe, t.m.reachable)
	if err != nil {
		if t.m.releasedBySlowNode(v, l, epoch) {
			err = fmt.Errorf("%w: %w", errAbsent, err)
		}
		return in, err
	}
	have := matching(reports, best)
	covered := coverageOf(l.Life, reports, have, best)
	if err := covered.awaitsOwner(v, reports, stripe, t.m.reachable); err != nil {
		return in, err
	}
	ctx, cancel = admission.WhileAdvancing(t.m.runCtx, adoptTimeout, t.m.adoptedSince)
	defer cancel()
	if in.Parts, err = t.dump(ctx, l, best, memory); err != nil {
		return in, err
	}
	at := make([]uint64, len(best))
	for p, b := range best {
		at[p], in.Parts[p].Cursor = b.position.Sequence, covered.upTo[p]
	}
	in.Cursors = covered.cursors
	t.awaitSessions(ctx, have)
	if err := t.m.fanout.Adopt(l, epoch, have, at); err != nil {
		return in, err
	}
	// An owner that is resynced has no cursor. It would otherwise get one only after the engine's run is proved,
	// and another failure before then would lose the slot's blocks.
	if c, ok := covered.common(); ok {
		t.m.fanout.AppendCursor(copywire.Cursor{SlotLife: l, Tenure: epoch, Sequence: c.Sequence, Digest: c.Digest})
	}
	return in, nil
}

// releasedBySlowNode reports whether a slot comes from a live node whose load may silence its links. The replicas are
// not current meanwhile, but they are again once the links resume.
func (m *Member) releasedBySlowNode(v *state.View, l copywire.SlotLife, epoch uint64) bool {
	from, ok := v.Member(transfer.ReleasedBy(v, uint32(l.Group), uint32(l.Slot), epoch))
	return ok && m.alive(from.Name) && (!from.Quarantine.IsZero() || m.pressed(from.Name))
}

// ownerReport is one node's response to the fence: its cursor and replicas for a slot.
type ownerReport struct {
	final    bool // the replicas have all frames of the previous ingest node, as in a handover
	cursor   copywire.Cursor
	replicas []copywire.Label // applied positions, only for partitions that the node owns
}

// fence makes every live member reject the slot's frames from older epochs, and returns their reports by
// name. It fails if a member knows a newer epoch or incarnation, or if this node's own fence fails.
func (t *adopter) fence(ctx context.Context, l copywire.SlotLife, epoch uint64, stripe shard.StripeSet, live func(name string) bool) (map[string]ownerReport, error) {
	m := t.m
	reports := map[string]ownerReport{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var refused error
	v := m.control.View()
	method, handler := copywire.MethodAdopt, m.owner.Methods()[copywire.MethodAdopt]
	handover := transfer.Released(v, uint32(l.Group), uint32(l.Slot), epoch)
	if handover {
		method, handler = methodAdoptHandover, m.serveAdoptHandover
	}
	for _, x := range v.Members {
		if x.Name != m.cfg.Self.Name && (!m.alive(x.Name) || x.Quarantine.Isolated()) && !live(x.Name) {
			continue
		}
		wg.Go(func() {
			cctx, cancel := context.WithCancel(ctx)
			defer cancel()
			m.cancelUnresponsive(cctx, x.Name, live, cancel)
			var got copywire.Labels
			raw, err := m.callMember(cctx, x.Name, method, handler, copywire.AdoptRequest{SlotLife: l, Tenure: epoch}.Append(nil))
			if err == nil {
				got, err = copywire.DecodeLabels(raw)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case errors.Is(err, owner.ErrTenure), errors.Is(err, owner.ErrLife):
				refused = err
			case err != nil && x.Name == m.cfg.Self.Name:
				// Frames from the previous ingest node may still be queued here. They would reach the index
				// after this node's own writes.
				refused = fmt.Errorf("%w: this node itself: %w", errAbsent, err)
			case err != nil:
				m.log.Warn("cannot get a slot's state from an owner", "owner", x.Name, "slot", l, "error", err)
			default:
				if handover {
					got = onlyCurrent(got)
				}
				// Ignore leftover replicas at former owners. They lack the later batches that the node's
				// cursor covers.
				reports[x.Name] = ownerReport{handover, got.Cursor, slices.DeleteFunc(got.Copies, func(c copywire.Label) bool {
					return int(c.Partition) >= len(v.Owners) || !ownerIn(v, c.Partition, stripe, x.Name)
				})}
			}
		})
	}
	wg.Wait()
	if refused != nil {
		return nil, refused
	}
	return reports, nil
}

// cancelUnresponsive calls cancel after fenceTimeout, or once a node is found dead. The leader may have detected the
// failure before this node did. A slow node is awaited, because a second request would queue behind the first.
func (m *Member) cancelUnresponsive(ctx context.Context, name string, live func(name string) bool, cancel func()) {
	m.pending.Go(func() {
		for due := admission.NewDeadline(time.Now(), fenceTimeout); m.wait(ctx, alivePollInterval); {
			if name != m.cfg.Self.Name && !live(name) || due.Expired(time.Now(), m.slow(name)) {
				cancel()
				return
			}
		}
	})
}

// ownerIn reports whether the view lists a node as an owner of a stripe, under any boot ID. Targets of
// moves in progress do not count, because they may hold outdated leftovers.
func ownerIn(v *state.View, p indexer.PartitionID, stripe shard.StripeSet, name string) bool {
	return v.Owned(uint32(p), name)&stripe != 0
}

// dump fetches the blocks of the chosen replicas. It fails if one has changed since the fence.
func (t *adopter) dump(ctx context.Context, l copywire.SlotLife, chosen []chosenReplica, memory *buffers.Buffer) ([]translate.Inherited, error) {
	m := t.m
	byNode := map[string][]indexer.PartitionID{}
	for p, b := range chosen {
		byNode[b.node] = append(byNode[b.node], indexer.PartitionID(p))
	}
	out := make([]translate.Inherited, len(chosen))
	for name, parts := range byNode {
		call := memory.Fetching(func(ctx context.Context, method string, req []byte) ([]byte, error) {
			return m.callMember(ctx, name, method, m.owner.Methods()[method], req)
		}, buffers.Dumped+buffers.Translated)
		replicas, err := copywire.Peek(ctx, call, copywire.PeekRequest{SlotLife: l, Partitions: parts}, maxDump)
		if err != nil {
			return nil, fmt.Errorf("dump at %s: %w", name, err)
		}
		have := 0
		for _, c := range replicas {
			if int(c.Partition) >= len(chosen) || chosen[c.Partition].node != name {
				continue
			}
			if b := chosen[c.Partition]; !c.Open || c.Tenure != b.position.Tenure || c.Sequence != b.position.Sequence {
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

// awaitSessions waits up to 3 s for link sessions to the live nodes in have. A process that has just
// started may not have connected to them yet.
func (t *adopter) awaitSessions(ctx context.Context, have map[string][]copywire.Label) {
	const timeout, pollInterval = 3 * time.Second, 20 * time.Millisecond
	for end := time.Now().Add(timeout); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(pollInterval) {
		up := true
		for name := range have {
			up = up && (t.m.fanout.Up(name) || !t.m.seemsAlive(name))
		}
		if up {
			return
		}
	}
}
