package ingest

import "github.com/kvcluster/kvcluster/indexer/cpucache"

// DigestWindow is the number of recent batches whose digests a stream keeps, at 2 KiB per stream. Within
// this window, the content distinguishes a duplicate batch from an engine restart.
const DigestWindow = 256

// Digests is a ring buffer with the payload digests of a stream's latest consecutive batches.
type Digests struct {
	ring []uint64 // indexed by sequence modulo DigestWindow; allocated on first use
	next uint64   // the latest sequence plus 1
	n    int      // number of valid entries, which precede next
}

// Reset forgets all batches.
func (d *Digests) Reset() { d.n = 0 }

// Add records a batch. A jump of the sequence forgets the earlier ones.
func (d *Digests) Add(seq, digest uint64) {
	if d.ring == nil {
		d.ring = make([]uint64, DigestWindow)
	}
	if d.n > 0 && seq != d.next {
		d.n = 0
	}
	d.ring[seq%DigestWindow] = digest
	d.next = seq + 1
	d.n = min(d.n+1, DigestWindow)
}

// Get returns the digest of a recent batch.
func (d *Digests) Get(seq uint64) (digest uint64, ok bool) {
	if back := d.next - seq; back == 0 || back > uint64(d.n) {
		return 0, false
	}
	return d.ring[seq%DigestWindow], true
}

// Prefetch loads the entry that the next Add writes.
func (d *Digests) Prefetch() {
	if d.ring != nil {
		cpucache.Prefetch(&d.ring[d.next%DigestWindow])
	}
}
