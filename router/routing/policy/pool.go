package policy

// PoolUnused reports whether the rank's responses have cost it most of its pool's credit.
func (k *Load) PoolUnused() bool { return k.pool.loaded.samples > 0 && k.pool.loaded.value < 0.5 }

// SetPool forgets the rank's use of an earlier pool. Presumed says that its registration names none.
func (k *Load) SetPool(presumed bool) { k.pool = remoteUse{presumed: presumed} }
