package sim

import (
	"hash/maphash"
	"maps"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// digest hashes a view, excluding its index. Digests are comparable only within one ledger.
func (l *ledger) digest(v *state.View) uint64 {
	d := digester{seed: l.seed}
	one(&d, v.Cluster)
	list(&d, v.Members)
	for _, owners := range v.Owners {
		list(&d, owners)
	}
	table(&d, maps.Collect(v.AllAssignments()))
	table(&d, v.Versions)
	for _, j := range v.Jobs {
		one(&d, j.ID)
		list(&d, j.Moves)
		table(&d, j.Boots)
		table(&d, j.Waiting)
	}
	for _, m := range v.Members {
		list(&d, v.ToPurge[m.Name])
	}
	list(&d, v.Removed)
	for _, g := range v.Catalog.Groups() {
		one(&d, g.ID)
		one(&d, g.Key)
		one(&d, g.BlockSize)
		one(&d, g.Bigram)
		one(&d, g.Traits)
		for slot := range uint32(g.NumSlots()) {
			holder, _ := g.Holder(slot)
			one(&d, holder)
		}
	}
	for _, s := range v.Catalog.Sources() {
		one(&d, s.ID)
		one(&d, v.SourceStripe(s.ID))
		list(&d, s.Ranks)
	}
	return d.sum
}

type digester struct {
	seed maphash.Seed
	sum  uint64
}

// put adds a number to the digest. The order of calls matters.
func (d *digester) put(x uint64) { d.sum = (d.sum^x)*0xff51afd7ed558ccd + 1 }

func one[T comparable](d *digester, x T) { d.put(maphash.Comparable(d.seed, x)) }

func list[T comparable](d *digester, all []T) {
	for _, x := range all {
		one(d, x)
	}
	d.put(uint64(len(all)))
}

// table adds a map to the digest, independently of iteration order.
func table[K, V comparable](d *digester, all map[K]V) {
	type row struct {
		key   K
		value V
	}
	sum := uint64(0)
	for k, v := range all {
		sum += maphash.Comparable(d.seed, row{k, v})
	}
	d.put(sum)
}
