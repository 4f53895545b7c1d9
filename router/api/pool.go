package api

import "strings"

// TypePool is the Listener.Type of a pool: a cache tier that engines share. Its case does not matter.
const TypePool = "Mooncake"

// NoPool in Registration.Pool says that the engine uses no pool.
const NoPool ID = "none"

// DescribesPool reports whether a field is set that only a pool may have. Each of them implies TypePool.
func (r Registration) DescribesPool() bool {
	return r.PoolURL != "" || r.PoolModel != "" || r.PoolParts != 0 || r.PoolStandbys != ""
}

// IsPool reports whether the worker is a pool and not an engine.
func (w Worker) IsPool() bool {
	for _, l := range w.Listeners {
		if strings.EqualFold(l.Type, TypePool) {
			return true
		}
	}
	return false
}

// Pool returns the ID of the pool that the worker uses, NoPool, or "" if no rank states it.
// The ID need not be that of a registered worker.
func (w Worker) Pool() ID {
	for _, l := range w.Listeners {
		if l.Pool != "" && !l.Discovered {
			return l.Pool
		}
	}
	return ""
}
