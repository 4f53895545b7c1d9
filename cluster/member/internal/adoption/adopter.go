// Package adoption lets this node continue a slot that another process wrote, after a failover, handover or restart
// (rules T1, T2). It fences the owners, compares their applied positions, dumps the most advanced replicas, and
// passes them to ingest and the fanout.
//
// A restarted process gets a new assignment epoch for each of its streams, so its slots fail over like those of a
// dead node (rule T7). The members' replicas then include those from snapshots.
package adoption

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/pressure"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

const (
	// adoptTimeout limits an adoption that does not advance. Ingest's own AdoptTimeout is longer.
	adoptTimeout = 20 * time.Second
	// retryDelay is the delay between two attempts.
	retryDelay = 200 * time.Millisecond
	// sessionTimeout limits the wait for links to the owners.
	sessionTimeout = 3 * time.Second
	// pollInterval is how often an awaited node is checked.
	pollInterval = 20 * time.Millisecond

	// When the whole cluster starts, this node may be the first. For absentWait after its start it waits
	// for all owners, because any of them may have a higher position. Until lostWait it waits for the
	// owners of partitions that have no other replica, and longer for those that are absent (stopped.go).
	absentWait = 4 * time.Second
	lostWait   = 15 * time.Second
)

// errAbsent means that owners which may have newer data for a slot did not respond. They may only be slow
// or still starting, so the adoption is retried.
var errAbsent = errors.New("owners cannot be reached")

// errChanged means that a dump does not match its owner's report. A late frame of the previous ingest node closes a
// replica, which spoils a dump in progress but leaves the replica intact, so the adoption is retried.
var errChanged = errors.New("it has changed since the fence")

// Deps holds the dependencies of an Adopter. All are required.
type Deps struct {
	Peers     *peers.Directory
	Fences    *Fences
	Fanout    *send.Fanout
	Admission *admission.Node
	Pressure  *pressure.Monitor
	Go        func(func(context.Context)) // runs background work, which the member ends before it closes the index
	Grace     time.Duration               // see member.Config
	Log       *slog.Logger
}

// Adopter implements stream.Failover. It is safe for concurrent use.
type Adopter struct {
	deps    Deps
	self    string
	began   time.Time    // written by Start, before the first fences are set
	waiting atomic.Int64 // adoptions in awaitStopped
}

// New returns an Adopter that is not ready until Start.
func New(deps Deps) *Adopter { return &Adopter{deps: deps, self: deps.Peers.Self()} }

// Start begins to follow the log. The node's snapshot must have been restored.
func (a *Adopter) Start(log local.Log) {
	a.began = time.Now()
	log.Subscribe(a.deps.Fences.follow)
}

// Unreached names the members that an adoption would wait for, because no link to their current process
// is open. Before Start, it names this node. It does not block.
func (a *Adopter) Unreached() (names []string) {
	if a.deps.Fences.index.Load() == 0 {
		return []string{a.self}
	}
	restarted := a.deps.Peers.Restarted()
	for _, m := range a.deps.Peers.Others() {
		awaited := a.deps.Peers.Available(m.Name) || time.Since(a.began) < absentWait
		linked := !slices.Contains(restarted, m.Name) && a.deps.Fanout.RespondingBoot(m.Name) == m.Boot
		if awaited && !linked {
			names = append(names, m.Name)
		}
	}
	return names
}

// Ready reports whether an adoption would wait for no member.
func (a *Adopter) Ready() bool { return len(a.Unreached()) == 0 }

// job is the adoption of one slot, across its attempts.
type job struct {
	slot     wire.SlotIncarnation
	epoch    uint64
	deadline time.Time              // for the owners' responses to the fence
	live     func(name string) bool // the members to wait for
	done     func(stream.Inheritance, error)
}

// Adopt implements stream.Failover.
func (a *Adopter) Adopt(group indexer.GroupID, slot indexer.Slot, incarnation, epoch uint64, done func(stream.Inheritance, error)) {
	j := &job{
		slot:     wire.SlotIncarnation{Group: group, Slot: slot, Incarnation: incarnation},
		epoch:    epoch,
		deadline: time.Now().Add(adoptTimeout),
		// The first attempt trusts gossip, so that a failover does not wait for the dead node.
		live: a.deps.Peers.Available,
		done: done,
	}
	a.deps.Go(func(ctx context.Context) {
		if err := a.retry(ctx, j); err != nil {
			done(stream.Inheritance{}, err)
		}
	})
}

// retry makes attempts until one succeeds, the error is permanent, or the deadline has passed.
func (a *Adopter) retry(ctx context.Context, j *job) error {
	began := time.Now()
	for {
		err := a.attempt(ctx, j)
		busy := errors.Is(err, receive.ErrBusy) // with the dumps of other slots
		if busy && time.Since(began) < admission.MaxRenewal {
			j.deadline = time.Now().Add(adoptTimeout)
		}
		stopped, awaits := errors.AsType[stoppedError](err)
		if awaits {
			a.deps.Log.Info("an adoption waits for stopped members", "slot", j.slot, "reason", err)
			a.awaitStopped(ctx, stopped.owners)
			j.deadline = time.Now().Add(adoptTimeout)
		}
		temporary := busy || awaits || errors.Is(err, errAbsent) || errors.Is(err, errChanged) || errors.Is(err, link.ErrLost)
		if !temporary || time.Until(j.deadline) < retryDelay {
			return err
		}
		if transport.Sleep(ctx, retryDelay) != nil {
			return err
		}
		j.live = a.reachable
	}
}

// attempt calls j.done if it succeeds. That builds the translator, so it runs within the admission. Time spent waiting
// for admission extends the deadline, because an adoption that times out loses the slot's blocks.
func (a *Adopter) attempt(ctx context.Context, j *job) error {
	queued := time.Now()
	if err := a.deps.Admission.BeginAdoption(ctx); err != nil {
		return err
	}
	blocks := -1
	defer func() { a.deps.Admission.EndAdoption(blocks) }()
	j.deadline = j.deadline.Add(time.Since(queued))

	buffer := a.deps.Admission.Buffers.Open(buffers.Adoption)
	defer buffer.Release()
	inheritance, err := a.adopt(ctx, j, buffer)
	if err == nil {
		blocks = blocksOf(inheritance)
		j.done(inheritance, nil)
	}
	return err
}

func blocksOf(in stream.Inheritance) (blocks int) {
	for _, part := range in.Parts {
		for i := range part.Extents {
			blocks += len(part.Extents[i].Locals)
		}
	}
	return blocks
}

func (a *Adopter) adopt(ctx context.Context, j *job, buffer *buffers.Buffer) (in stream.Inheritance, err error) {
	stripe := a.deps.Peers.View().SlotStripe(uint32(j.slot.Group), uint32(j.slot.Slot))
	reports, err := a.fence(ctx, j, stripe)
	if err != nil {
		return in, err
	}

	v := a.deps.Peers.View()
	chosen, err := a.choose(v, reports, stripe, a.reachable, a.mayReturn)
	if err != nil {
		if a.releasedBySlowNode(v, j) {
			err = fmt.Errorf("%w: %w", errAbsent, err)
		}
		return in, err
	}
	equal := matching(reports, chosen)
	covered := coverageOf(j.slot.Incarnation, reports, equal, chosen)
	if err := covered.awaitsOwner(v, reports, stripe, a.reachable); err != nil {
		return in, err
	}

	ctx, cancel := admission.WhileAdvancing(ctx, adoptTimeout, a.deps.Pressure.AdoptedSince)
	defer cancel()
	in.Parts, err = a.dump(ctx, j.slot, chosen, buffer)
	if err != nil {
		return in, err
	}
	in.Cursors = covered.cursors
	positions := make([]uint64, len(chosen))
	for p, replica := range chosen {
		positions[p] = replica.position.Sequence
		in.Parts[p].Cursor = covered.upTo[p]
	}

	a.awaitSessions(ctx, slices.Collect(maps.Keys(equal)))
	if err := a.deps.Fanout.Adopt(j.slot, j.epoch, equal, positions); err != nil {
		return in, err
	}
	// An owner that is resynced has no cursor. It would otherwise get one only after the engine's run is proved,
	// and another failure before then would lose the slot's blocks.
	if c, ok := covered.common(); ok {
		a.deps.Fanout.AppendCursor(wire.Cursor{SlotIncarnation: j.slot, AssignmentEpoch: j.epoch, Sequence: c.Sequence, Digest: c.Digest})
	}
	return in, nil
}

// reachable reports whether gossip or the link shows a member alive. Gossip alone must not cause the loss
// of a worker's blocks: this node may be isolated from gossip, and a node that returns from a network
// partition announces healthy nodes as dead.
func (a *Adopter) reachable(name string) bool {
	m, _ := a.deps.Peers.View().Member(name)
	return a.deps.Peers.Available(name) || m.Stuck == "" && a.deps.Fanout.Responds(name)
}

// releasedBySlowNode reports whether a slot comes from a live node whose load may silence its links. The replicas are
// not current meanwhile, but they are again once the links resume.
func (a *Adopter) releasedBySlowNode(v *state.View, j *job) bool {
	from, ok := v.Member(transfer.ReleaseOf(v, uint32(j.slot.Group), uint32(j.slot.Slot), j.epoch).From)
	if !ok || !a.deps.Peers.Alive(from.Name) {
		return false
	}
	return !from.Quarantine.IsZero() || a.deps.Pressure.ExplainsSilence(from.Name)
}

// dump fetches the blocks of the chosen replicas. It fails if one has changed since the fence.
func (a *Adopter) dump(ctx context.Context, slot wire.SlotIncarnation, chosen []chosenReplica, buffer *buffers.Buffer) ([]translate.Inherited, error) {
	byNode := map[string][]indexer.PartitionID{}
	for p, replica := range chosen {
		byNode[replica.node] = append(byNode[replica.node], indexer.PartitionID(p))
	}
	out := make([]translate.Inherited, len(chosen))
	for name, partitions := range byNode {
		dumps, err := a.dumpAt(ctx, name, wire.PeekRequest{SlotIncarnation: slot, Partitions: partitions}, buffer)
		if err != nil {
			return nil, fmt.Errorf("dump at %s: %w", name, err)
		}
		received := 0
		for _, d := range dumps {
			if int(d.Partition) >= len(chosen) || chosen[d.Partition].node != name {
				continue
			}
			want := chosen[d.Partition].position
			if !d.Open || d.AssignmentEpoch != want.AssignmentEpoch || d.Sequence != want.Sequence {
				return nil, fmt.Errorf("the replica of partition %d at %s: %w", d.Partition, name, errChanged)
			}
			out[d.Partition] = translate.Inherited{Partition: d.Partition, Extents: d.Extents}
			received++
		}
		if received != len(partitions) {
			return nil, fmt.Errorf("%s gave %d of %d partitions", name, received, len(partitions))
		}
	}
	return out, nil
}

// dumpAt fetches replicas from one owner. An RPC to a dead node lasts until its deadline, so dumpAt returns errAbsent
// once the owner is unreachable, and the next attempt chooses another. A slow owner is awaited.
func (a *Adopter) dumpAt(ctx context.Context, name string, req wire.PeekRequest, buffer *buffers.Buffer) ([]wire.Replica, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if name != a.self {
		a.deps.Go(func(context.Context) {
			for transport.Sleep(ctx, pollInterval) == nil {
				if !a.reachable(name) && !a.deps.Pressure.Slow(name) {
					cancel(errAbsent)
				}
			}
		})
	}
	call := buffer.Fetching(a.deps.Peers.Caller(name), func(ctx context.Context, blocks int) error {
		return buffer.Grow(ctx, blocks*(buffers.Dumped+buffers.Translated))
	})
	dumps, err := wire.Peek(ctx, call, req, peers.MaxDump)
	if err != nil && errors.Is(context.Cause(ctx), errAbsent) {
		return nil, errAbsent
	}
	return dumps, err
}

// awaitSessions waits for link sessions to those of the nodes that are available. A process that has just
// started may not have connected to them yet.
func (a *Adopter) awaitSessions(ctx context.Context, nodes []string) {
	ctx, cancel := context.WithTimeout(ctx, sessionTimeout)
	defer cancel()
	unconnected := func(name string) bool { return !a.deps.Fanout.Up(name) && a.deps.Peers.Available(name) }
	for slices.ContainsFunc(nodes, unconnected) {
		if transport.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}
