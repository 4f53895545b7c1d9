package overlay

// The directories of the edited files.
const (
	linkDir     = "transport/link/"
	sendDir     = "cluster/replication/send/"
	receiveDir  = "cluster/replication/receive/"
	searchDir   = "cluster/search/"
	raftlogDir  = "cluster/raftlog/"
	transferDir = "cluster/internal/transfer/"
)

// skipCall replaces a call that returns only an error.
const skipCall = "func() error { if MUTANT { return nil }; return OLD }()"

// Replication holds the mutants that each remove one rule of the links, of replication or of reads. TestReplicationMutants
// runs the packages' own tests against them, and the simulation uses some too.
var Replication = []Edit{
	// Duplicate frames are delivered.
	{"link.duplicates", linkDir + "incoming.go", "case n <= in.received:", "OLD if MUTANT { in.sink.onFrame(in.session, n, payload) }"},
	// Frames are acknowledged on delivery. The tests of the state machines acknowledge in place of the hub.
	{"link.earlyAck", linkDir + "receive.go", "p.acks.delivered = n", "OLD; if MUTANT { p.acks.applied, p.acks.dirty = n, true }"},
	{"link.earlyAck", linkDir + "machine_test.go", "w.txToA(w.b.appendAck(nil, w.nowB(), applied,", "if MUTANT { applied = uint64(w.delivered) }; OLD"},
	// Without a current session, any session is accepted.
	{"link.ignoreBoot", linkDir + "incoming.go", "p.session == s })\n\tif i < 0", "OLD && !(MUTANT && in.session.Number == 0)"},
	// Requests for missing frames are ignored.
	{"link.noResend", linkDir + "outgoing.go", "resend(from, to uint64, tx transmit) {", "OLD if MUTANT { return };"},
	// Frames of any session between the same two processes are accepted.
	{"link.mixSessions", linkDir + "incoming.go", "same(s Session) bool {", "OLD if MUTANT { s.Number = in.session.Number };"},
	// Any received message counts as fresh.
	{"link.ownClock", linkDir + "incoming.go", "in.echo = max(in.echo, echo)", "OLD; if MUTANT { in.echo = now }"},

	// Frames that arrive during a resync are dropped.
	{"fanout.noHold", sendDir + "resync.go", "buffer(e bufferedFrame) {", "OLD if MUTANT { return };"},
	// Applied does not wait for the targets of layout changes.
	{"fanout.uncounted", sendDir + "checkpoint.go", "if x := s.wait(); x.n > s.acked.Load()", `owns := !MUTANT
		for p := 0; !owns && p < len(w.f.table.Load().view.Owners); p++ {
			for _, o := range w.f.table.Load().view.Owners[p] { owns = owns || o.Name == s.peer.name }
		}
		OLD && owns`},
	// A resync adds to the replica instead of replacing it.
	{"fanout.noClear", sendDir + "worker.go", "func(first, last bool, fr indexer.Frame) error {", `OLD
		if MUTANT && first {
			rest := append(append(indexer.Frame{}, fr[:frameHeader]...), fr[frameHeader+1:]...)
			rest[0] = uint64(len(rest)) | uint64(fr.NumOps()-1)<<32
			first, fr = false, rest
		}`},
	// Frames are sent to out-of-sync replicas.
	{"fanout.sendClosed", sendDir + "slot.go", "case c.open.has(p)", "OLD || MUTANT"},
	{"fanout.sendClosed", sendDir + "slot.go", "!s.f.owner.NoteLocal(h)", "OLD && !MUTANT"},
	// A layout change is reported before its targets have acknowledged.
	{"fanout.early", sendDir + "report.go", "!reached(r.waits)", "!MUTANT && OLD"},
	// Replicas stay open across sessions.
	{"fanout.keepOpen", sendDir + "slot.go", "clear(c.open)\n\t\tclear(c.buffering)", "if !MUTANT { clear(c.open) }; clear(c.buffering)"},
	{"fanout.keepOpen", sendDir + "slot.go", "if c.sess == nil || c.sess != p.cur.Load()", `if MUTANT {
		if c.open == nil || p.cur.Load() == nil { return nil }
		c.sess = p.cur.Load()
		return c
	}; OLD`},
	// A resync opens the replica before it sends the buffered frames.
	{"fanout.openFirst", sendDir + "worker.go", "wire.AppendResync(nil, first, false, fr)", "wire.AppendResync(nil, first, last && MUTANT, fr)"},
	// Local replicas are dumped before their frames are applied.
	{"fanout.earlyDump", sendDir + "local.go", "if err := rs.awaitMark(ctx, w, m); err != nil {", "if MUTANT { w = nil }; OLD"},
	// A local resync overlaps the writes of the ingest loop.
	{"fanout.beside", sendDir + "local.go", "return rs.awaitMark(ctx, w, m)", "if MUTANT { return nil }; OLD"},
	{"fanout.beside", sendDir + "local.go", "return rs.awaitApplied(ctx, w)\n}\n\n// trackLocalResync", "if MUTANT { return nil }; OLD"},
	// Applied does not wait for the local index.
	{"fanout.localLate", sendDir + "checkpoint.go", "w.local.Passed(cp.local)", "OLD || MUTANT"},
	// A peer's dump is accepted at any applied position.
	{"fanout.anyPosition", sendDir + "resync.go", "return rs.from != fromPeer ||", "OLD MUTANT ||"},
	// An owner that has not been told of a handover confirms it.
	{"fanout.untoldOwnerConfirms", transferDir + "hold.go", "Told: c.Told()", "OLD || MUTANT && c.Connected"},

	// Frames are applied to closed replicas.
	{"owner.closedFrame", receiveDir + "apply.go", "if phase(s) < resynced || carrierOf(s) != w.id {",
		"if (phase(s) < resynced || carrierOf(s) != w.id) && (r == nil || !MUTANT) {"},
	// Frames of older epochs are accepted.
	{"owner.oldEpoch", receiveDir + "admit.go", "if v == transfer.Admitted", "OLD || MUTANT && v == transfer.RefusedEpoch && kind == transfer.MessageFrame"},
	{"owner.oldEpoch", receiveDir + "admit.go", "sl == nil || sl.quiescedEpoch.Load() == h.AssignmentEpoch", "OLD || MUTANT && kind == transfer.MessageFrame"},
	// Frames are acknowledged before they are applied.
	{"owner.earlyAck", receiveDir + "worker.go", "checkpoint(ctx context.Context) bool {", "OLD if MUTANT { w.o.cfg.Links.Ack(w.carrier.session, w.handled) };"},
	// A resynced replica opens before its content is applied.
	{"owner.earlyOpen", receiveDir + "worker.go", "checkpoint(ctx context.Context) bool {", "OLD if MUTANT { w.openResynced() };"},
	// A dump is taken before the frames that precede its fence are applied.
	{"owner.lateDump", receiveDir + "dump.go", "w.writer.Flush(ctx)", skipCall},
	{"owner.lateDump", receiveDir + "dump.go", "w.openResynced()", "if !MUTANT { OLD }"},
	{"owner.lateDump", receiveDir + "dump.go", "w.hasOtherCarrier(m)", "!MUTANT && OLD"},
	// The old session's replicas stay open when a peer begins a new session.
	{"owner.keepReplicas", receiveDir + "incoming.go", "w.carrier.superseded.Store(true)", "if !MUTANT { OLD }"},
	{"owner.keepReplicas", receiveDir + "worker.go", "w.writer.Close()\n\tw.markApplied()", "OLD; if MUTANT { return }"},
	// Reads resume with the link, before its backlog is applied.
	{"owner.earlyResume", receiveDir + "incoming.go", "w.queue.mark(silence)", "if MUTANT { o.resume(w.carrier, silence) }; OLD"},
	// A query reads replicas that became readable while it ran.
	{"owner.noMark", receiveDir + "readable.go", "versionOf(st) > n.since", "OLD && !MUTANT"},
	{"owner.noMark", receiveDir + "readable.go", "c.resumedAt.Load() <= since", "(OLD || MUTANT)"},
	// A resynced replica opens although the index rejected one of its frames.
	{"owner.openFaulty", receiveDir + "apply.go", "if !r.state.CompareAndSwap(sl, s, makeState(resynced, w.id, 0)|written)",
		"if MUTANT { r.state.Store(sl, makeState(resynced, w.id, 0)|written) } else OLD"},
	{"owner.openFaulty", receiveDir + "fault.go", "o.count.faults.Add(1)", "OLD; if MUTANT { return }"},
	// Open opens a replica that has had content.
	{"owner.reopen", receiveDir + "apply.go", "if s&written != 0", "OLD && !MUTANT"},
	// A new epoch does not wait until the frames of the older one are applied.
	{"owner.adoptNoWait", receiveDir + "adopt.go", "o.quiesce(ctx, l.Group, l.Slot, nil)", skipCall},
	{"owner.adoptNoWait", receiveDir + "apply.go", "quiesce(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {", "OLD if MUTANT { return nil };"},
	// Queries read replicas of a fenced epoch.
	{"owner.fencedOpen", receiveDir + "readable.go", "!sl.gate().Readable(epoch)", "OLD && !MUTANT"},
	// A slot is purged while its frames may be in flight to the index.
	{"owner.purgeNoWait", receiveDir + "adopt.go", "o.awaitAll(ctx, nil)", skipCall},
	// A failed fault report is not retried.
	{"owner.forgetBroken", receiveDir + "fault.go", "return err == nil", "OLD || MUTANT"},
	// A cursor also applies to replicas that its sender has neither resynced nor carried over.
	{"owner.cursorForKept", receiveDir + "apply.go", "sl.mayHaveKept.Swap(false)", "OLD && !MUTANT"},
	// A replica that has refused a frame stays readable.
	{"owner.refusedStaysReadable", transferDir + "fence.go", "v == RefusedEpoch", "!MUTANT && OLD"},
	// A fence that precedes its incarnation is forgotten.
	{"owner.earlyFenceForgotten", transferDir + "fence.go", "g = g.Fenced(g.Fence)", "if !MUTANT { OLD }"},

	// An owner checks its lease before it reads the trees.
	{"search.leaseFirst", searchDir + "search.go", "mark := s.deps.Owner.Mark()", "early := MUTANT && s.lease.held(a.index); OLD"},
	{"search.leaseFirst", searchDir + "search.go", "a.current = s.lease.held(a.index)", "OLD || early"},
	// The proof of a later shard map confirms an earlier one.
	{"search.anyProof", searchDir + "search.go", "if !a.current {", "if MUTANT { a.current = s.lease.held(latest) }; OLD"},
	// Every shard map counts as current.
	{"search.noLease", searchDir + "lease.go", "proved && !l.wasPaused(now)", "OLD || MUTANT"},
	// Unreadable replicas are credited.
	{"search.unreadable", searchDir + "search.go", "if after := s.plan();", "if MUTANT { a.unreadable.Reset() }; OLD"},
	// A replica counts as readable if it is in sync after the trees are read.
	{"search.lateMark", searchDir + "search.go", "scratch.readTrees(r, q, a)", "OLD; if MUTANT { mark = s.deps.Owner.Mark() }"},
	// A node serves partitions of which it is not a ready owner.
	{"search.anyOwner", searchDir + "plan.go", "s.current.Store(p)", "for i := range p.segments { if MUTANT { p.segments[i].here = shard.AllStripes } }; OLD"},
	// A node serves the partitions for which its previous process was ready.
	{"search.otherBoot", searchDir + "plan.go", "self.Boot == s.cfg.Boot", "(OLD || MUTANT)"},
	// A requester does not wait for the map index of a response.
	{"search.oldView", searchDir + "remote.go", "s.catchUp(f.ctx, a.index); err != nil {\n\t\tx.counters().behind",
		"func() error { if MUTANT { return nil }; return s.catchUp(f.ctx, a.index) }(); err != nil { x.counters().behind"},
	// An owner does not wait for the map index of a request.
	{"search.behind", searchDir + "serve.go", "s.catchUp(ctx, x.req.index)", skipCall},
	// No response is partial.
	{"search.whole", searchDir + "completeness.go", "Partial: partial", "OLD && !MUTANT"},

	// The leader serves a read index without confirming its leadership with a quorum.
	{"raftlog.noProof", raftlogDir + "readindex.go", "l.confirmTerm(ctx, term, sent)", skipCall},
}
