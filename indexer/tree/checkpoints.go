package tree

import "github.com/kvcluster/kvcluster/indexer"

// resumer is one hybrid slot's progress along a path. All fields count blocks from the start of the query.
type resumer struct {
	held      uint32  // the full-attention prefix on the device
	device    uint32  // the last device checkpoint within held
	continued hostRun // from device on
	own       hostRun // from the first block on
}

// hostRun is an extent of consecutive blocks in host memory.
type hostRun struct {
	end        uint32
	checkpoint uint32 // the last one in the extent; 0 = none
}

// advance extends the extent through one chain.
func (h *hostRun) advance(blocks, checkpoints spanList, p hop) {
	if !p.contains(h.end) {
		return
	}
	from := h.end - p.base
	to := blocks.coveredUntil(from, p.extent)
	h.end = p.base + to
	if end := checkpoints.lastEnd(from, to); end > 0 {
		h.checkpoint = p.base + end
	}
}

// walkCheckpoints replaces the device rows of a walk below indexer.HybridAnchor by what each slot can resume
// (indexer.Resumable). blocks is the length of the query. It returns false if the pin is revoked.
func (r *Reader) walkCheckpoints(l *Lane, blocks uint32, out *indexer.Sets) bool {
	w := &r.resumers
	defer w.reset()
	for i := range out.Scores {
		for slot := range out.Scores[i].Slots {
			if w.find(uint32(slot)) == nil { // see walkTiers
				w.add(uint32(slot)).held = out.Scores[i].Depth[indexer.Device]
			}
		}
	}
	anyHost, ok := r.findDeviceCheckpoints(l)
	if !ok || anyHost && !r.findHostCheckpoints(l, out.Details&indexer.OwnPrefixes != 0) {
		return false
	}
	r.reportResumers(blocks, out)
	return true
}

// findDeviceCheckpoints also reports whether a slot may continue in host memory. That needs a second pass, because
// it begins at the last device checkpoint.
func (r *Reader) findDeviceCheckpoints(l *Lane) (anyHost, ok bool) {
	for i, p := range r.hops {
		rows := r.pathRows(l, i)
		for j := range rows {
			e := load(&rows[j])
			if lo(e) == 0 {
				continue
			}
			k := r.resumers.find(hi(e))
			if k == nil && p.base == 0 && r.ok() {
				k = r.resumers.add(hi(e))
			}
			if k == nil || k.held < p.base {
				continue
			}
			prefetchRecord(l, rows, j)
			record, ok := r.tierRecord(l, ref(e))
			if !ok {
				return false, false
			}
			host := record.next()
			checkpoints := record.next()
			anyHost = anyHost || len(host) > 0
			if end := checkpoints.lastEnd(0, min(k.held-p.base, p.extent)); end > 0 {
				k.device = p.base + end
				k.continued.end = k.device
			}
		}
	}
	return anyHost, r.ok()
}

func (r *Reader) findHostCheckpoints(l *Lane, own bool) (ok bool) {
	for i, p := range r.hops {
		rows := r.pathRows(l, i)
		for j := range rows {
			e := load(&rows[j])
			if lo(e) == 0 {
				continue
			}
			k := r.resumers.find(hi(e))
			if k == nil {
				continue
			}
			ownGoesOn := own && p.contains(k.own.end)
			if !ownGoesOn && !p.contains(k.continued.end) {
				continue
			}
			record, ok := r.tierRecord(l, ref(e))
			if !ok {
				return false
			}
			host := record.next()
			record.next() // the device checkpoints
			checkpoints := record.next()
			k.continued.advance(host, checkpoints, p)
			if ownGoesOn {
				k.own.advance(host, checkpoints, p)
			}
		}
	}
	return r.ok()
}

// reportResumers replaces out.Scores, and adds to the other tables. It runs for every holder that is not in the crowd,
// so it writes their rows without a call.
func (r *Reader) reportResumers(blocks uint32, out *indexer.Sets) {
	c := &r.crowd
	wantOwn := out.Details&indexer.OwnPrefixes != 0
	out.Scores = out.Scores[:0]
	for i := range r.resumers.entries {
		slot := r.resumers.entries[i].slot
		k := &r.resumers.entries[i].state
		word := slot / 64
		bit := uint64(1) << (slot % 64)
		if end := max(k.device, k.continued.checkpoint); end > 0 {
			if c.isDelegate(slot) || out.Scores.MayJoin(word, k.device) {
				c.report(&out.Scores, slot, k.device, end, end, end)
			} else {
				out.Scores.AddWord(word, bit, k.device, end, end, end)
			}
		}
		if wantOwn && (k.held > k.device || k.own.checkpoint > 0) {
			if c.isDelegate(slot) || out.Own.MayJoin(word, k.held) {
				c.report(&out.Own, slot, k.held, k.own.checkpoint, 0, 0)
			} else {
				out.Own.AddWord(word, bit, k.held, k.own.checkpoint, 0, 0)
			}
		}
		if max(k.held, k.continued.end, k.own.end) == blocks {
			c.report(&out.Open, slot, 0, 0, 0, 0)
		}
	}
}
