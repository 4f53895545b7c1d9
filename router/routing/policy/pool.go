package policy

// A pool is a cache that several engines share, and one kind of remote prefix (remote.go). A rank uses a pool that its
// registration names, and is presumed to use its model's only pool if no registration names any.

// PoolUnused reports whether the rank's responses show that it loads less than half of what its pool holds for it.
func (k *Load) PoolUnused() bool {
	loaded := k.pool.loaded
	return loaded.samples > 0 && loaded.value < 0.5
}

// SetPool forgets the rank's use of an earlier pool. Presumed says that the rank's registration names no pool.
func (k *Load) SetPool(presumed bool) { k.pool = remoteUse{presumed: presumed} }
