package pool

import (
	"bytes"
	"encoding/hex"
	"slices"
)

// The master lists only the keys of the default tenant. For any other tenant, it can only say whether given keys exist.
// A listing therefore probes the objects of those tenants that the inventory already knows. A probe needs the whole
// key, of which the engine hash is only a part, so a second table keeps the whole digests of those blocks.

// digestWidth is the size of a row of Inventory.digests: one byte for the length, and at most the 32 bytes of SHA-256.
const digestWidth = 1 + 32

// unlisted reports whether the master omits the name's objects from its list.
func (n name) unlisted() bool { return n.tenant != DefaultTenant }

// KeyRequest asks the master which of the given keys exist under a tenant.
type KeyRequest struct {
	Tenant  string
	Keys    []string
	Present []bool // the answer for each key

	parts  []*part // the part of each key; hashes has its block
	hashes []uint64
}

// keepKey records the digest and stem of an unlisted object, so that a probe can rebuild its key. It may lack the
// memory.
func (inv *Inventory) keepKey(p *part, o Object) {
	digest := o.key[o.digestFrom:o.digestTo]
	if len(digest) == 0 || len(digest) >= 2*digestWidth || bytes.ContainsAny(digest, "ABCDEF") {
		return
	}
	if p.beforeDigest == "" && p.afterDigest == "" {
		p.beforeDigest = string(o.key[:o.digestFrom])
		p.afterDigest = string(o.key[o.digestTo:])
	}
	number, key := inv.digests.locate(o.Hash)
	if r := inv.digests.writable(&inv.digests.shards[number], key, digestWidth); r != nil {
		n, _ := hex.Decode(r[1:], digest) // cutDigest has checked the digits
		r[0] = byte(n)
	}
}

// forgetDigest drops the digest of a block whose row has been removed.
func (inv *Inventory) forgetDigest(number int, key uint64) {
	s := &inv.digests.shards[number]
	if r := s.find(key); r != nil {
		clear(r)
		inv.digests.erase(s, key)
	}
}

// edit calls change for each row of a shard, as table.edit does, and drops the digests of the rows that become empty.
func (inv *Inventory) edit(number int, change func(row)) {
	blocks, digests := &inv.table.shards[number], &inv.digests.shards[number]
	inv.table.edit(blocks, change)
	for slot, key := range digests.keys {
		if key != 0 && blocks.find(key) == nil {
			clear(digests.row(slot))
		}
	}
	inv.digests.edit(digests, func(row) {})
}

// NextRequests applies the master's answers to the previous requests, and returns the next requests of the open
// listing. It may return none although Probing is still true.
func (inv *Inventory) NextRequests(answered []*KeyRequest) (requests []*KeyRequest) {
	for _, q := range answered {
		for i, p := range q.parts {
			if r := inv.find(q.hashes[i]); q.Present[i] && p.held(r) != 0 {
				r.set(p.confirmed)
				p.setSuspect(r, false)
			}
		}
	}
	l := &inv.listing
	parts := filter(inv.parts, func(p *part) bool { return p.of.unlisted() })
	if len(parts) == 0 {
		l.probed = numShards
	}
	for visited := 0; inv.Probing() && visited < keysPerCall; l.probed++ {
		visited += inv.table.shards[l.probed].used * len(parts)
		for _, p := range parts {
			at := slices.IndexFunc(requests, func(q *KeyRequest) bool { return q.Tenant == p.of.tenant })
			if at < 0 {
				at = len(requests)
				requests = append(requests, &KeyRequest{Tenant: p.of.tenant})
			}
			inv.addKeys(requests[at], p, l.probed)
		}
	}
	return slices.DeleteFunc(requests, func(q *KeyRequest) bool { return len(q.Keys) == 0 })
}

// Probing reports whether NextRequests has further blocks to visit.
func (inv *Inventory) Probing() bool { return inv.listing.probed < numShards }

// addKeys adds the keys of a part's objects in one shard to a request, except for the objects that an event has
// confirmed.
func (inv *Inventory) addKeys(q *KeyRequest, p *part, number int) {
	s := &inv.table.shards[number]
	for slot, key := range s.keys {
		if r := s.row(slot); key == 0 || p.held(r) == 0 || r.has(p.confirmed) {
			continue
		}
		digest := inv.digests.shards[number].find(key)
		if digest == nil {
			p.of.lacksKeys = true
			continue
		}
		q.Keys = append(q.Keys, p.beforeDigest+hex.EncodeToString(digest[1:][:digest[0]])+p.afterDigest)
		q.parts = append(q.parts, p)
		q.hashes = append(q.hashes, inv.table.hashAt(number, key))
	}
}
