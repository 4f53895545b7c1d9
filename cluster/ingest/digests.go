package ingest

// digestWindow is the number of recent batches whose digests a stream keeps, at 2 KiB per stream. Within
// this window, the content distinguishes a duplicate batch from an engine restart.
const digestWindow = 256

// digests is a ring buffer with the payload digests of a stream's latest consecutive batches. Only the loop
// goroutine uses it.
type digests struct {
	ring []uint64 // indexed by sequence modulo digestWindow; allocated on first use
	next uint64   // the latest sequence plus 1
	n    int      // number of valid entries, which precede next
}

func (d *digests) reset() { d.n = 0 }

func (d *digests) add(seq, digest uint64) {
	if d.ring == nil {
		d.ring = make([]uint64, digestWindow)
	}
	if d.n > 0 && seq != d.next {
		d.n = 0
	}
	d.ring[seq%digestWindow] = digest
	d.next = seq + 1
	d.n = min(d.n+1, digestWindow)
}

func (d *digests) get(seq uint64) (digest uint64, ok bool) {
	if back := d.next - seq; back == 0 || back > uint64(d.n) {
		return 0, false
	}
	return d.ring[seq%digestWindow], true
}
