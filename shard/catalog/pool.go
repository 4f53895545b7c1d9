package catalog

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// PoolType is the EngineType of a pool, in any case.
	PoolType = "Mooncake"
	// NoPool in Registration.Pool says that the engine uses no pool.
	NoPool = "none"
	// MaxPoolParts bounds the objects of one pooled block.
	MaxPoolParts = 1024
)

// IsPool reports whether the rank is a cache tier that engines share, and not an engine.
func (r Registration) IsPool() bool { return strings.EqualFold(r.EngineType, PoolType) }

// DescribesPool reports whether a field is set that only a pool may have.
func (r Registration) DescribesPool() bool {
	return r.PoolURL != "" || r.PoolModel != "" || r.PoolParts != 0
}

// HasPoolFields reports whether the registration needs protocol 14.
func (r Registration) HasPoolFields() bool { return r.Pool != "" || r.DescribesPool() }

// WithoutPoolFields returns the registration as a member before protocol 14 reads it.
func (r Registration) WithoutPoolFields() Registration {
	r.Pool = ""
	r.PoolURL = ""
	r.PoolModel = ""
	r.PoolParts = 0
	return r
}

// checkPool checks the pool fields of a registration for a worker, which may be nil.
func (w *worker) checkPool(r Registration) error {
	switch {
	case r.DescribesPool() && !r.IsPool():
		return fmt.Errorf("%w: pool_url, pool_model and pool_parts describe a pool, but type is %q; an engine names its pool with pool",
			ErrInvalid, r.EngineType)
	case r.DescribesPool() && (r.ReplayEndpoint != "" || r.DynamoPublisher != 0 || Binds(r.Endpoint)):
		return fmt.Errorf("%w: a pool needs its master's endpoint to connect to, without replay_endpoint or dynamo_publisher_id", ErrInvalid)
	case r.PoolParts > MaxPoolParts:
		return fmt.Errorf("%w: pool_parts is %d, at most %d", ErrInvalid, r.PoolParts, MaxPoolParts)
	case r.Pool != "" && r.IsPool():
		return fmt.Errorf("%w: pool names the pool that an engine uses; omit it for the pool itself", ErrInvalid)
	case r.Pool == "" || w == nil:
		return nil
	}
	for _, other := range w.sorted() {
		if other.Pool != "" && other.Pool != r.Pool && !other.Discovered {
			return conflict("instance %s dp_rank %d has pool %s: all ranks of a worker use one pool", r.Instance, other.Rank, other.Pool)
		}
	}
	return nil
}

// HasPoolFields reports whether any rank has a field of protocol 14.
func (im Image) HasPoolFields() bool {
	return slices.ContainsFunc(im.Workers, func(w WorkerImage) bool {
		return slices.ContainsFunc(w.Ranks, func(r Rank) bool { return r.HasPoolFields() })
	})
}
