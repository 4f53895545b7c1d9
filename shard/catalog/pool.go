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
	// maxStandbys bounds the other masters of a pool, which a node asks one after the other.
	maxStandbys = 8
)

// IsPool reports whether the rank is a cache tier that engines share, and not an engine.
func (r Registration) IsPool() bool { return strings.EqualFold(r.EngineType, PoolType) }

// DescribesPool reports whether a field is set that only a pool may have.
func (r Registration) DescribesPool() bool {
	return r.PoolURL != "" || r.PoolModel != "" || r.PoolParts != 0 || r.PoolStandbys != ""
}

// MayBeReloaded reports whether the rank is a pool that has no other way to recover events than its master's list of keys.
func (r Registration) MayBeReloaded() bool {
	return r.IsPool() && r.ReplayEndpoint == "" && r.DynamoPublisher == 0 && !Binds(r.Endpoint)
}

// Standbys returns the endpoints in PoolStandbys, which commas separate.
func (r Registration) Standbys() []string {
	if r.PoolStandbys == "" {
		return nil
	}
	return strings.Split(r.PoolStandbys, ",")
}

// WithoutPoolFields returns the registration as a member before protocol 14 reads it.
func (r Registration) WithoutPoolFields() Registration {
	r.Pool = ""
	r.PoolURL = ""
	r.PoolModel = ""
	r.PoolParts = 0
	return r
}

// WithoutProtocol15 returns the registration as a member before protocol 15 reads it.
func (r Registration) WithoutProtocol15() Registration {
	r.PoolStandbys = ""
	r.Unset = ""
	r.ModelPath = ""
	r.UntrackedGroups = false
	r.Capacity = 0
	r.UnindexedReason = ""
	r.Maintainers = ""
	return r
}

// Unsets reports whether Unset names a field.
func (r Registration) Unsets(field string) bool {
	return slices.Contains(strings.Split(r.Unset, ","), field)
}

// without resets the fields that unset names.
func (r Registration) without(unset string) (Registration, error) {
	for field := range strings.SplitSeq(unset, ",") {
		switch field {
		case "":
		case "pool":
			r.Pool = ""
		case "pool_model":
			r.PoolModel = ""
		case "pool_parts":
			r.PoolParts = 0
		case "pool_standbys":
			r.PoolStandbys = ""
		case "pull_address":
			r.PullAddress = ""
		default:
			return r, fmt.Errorf("%w: unset has %q: expected pool, pool_model, pool_parts, pool_standbys or pull_address, separated by commas", ErrInvalid, field)
		}
	}
	return r, nil
}

// checkPool checks the pool fields.
func (r Registration) checkPool() error {
	if _, err := r.without(r.Unset); err != nil {
		return err
	}
	undialable := func(endpoint string) bool {
		return CheckEndpoint(endpoint) != nil || !strings.HasPrefix(endpoint, "tcp://") || Binds(endpoint)
	}
	switch {
	case r.DescribesPool() && !r.IsPool():
		return fmt.Errorf("%w: pool_url, pool_model, pool_parts and pool_standbys describe a pool, but type is %q; an engine names its pool with pool",
			ErrInvalid, r.EngineType)
	case r.DescribesPool() && !r.MayBeReloaded():
		return fmt.Errorf("%w: a pool needs its master's endpoint to connect to, without replay_endpoint or dynamo_publisher_id", ErrInvalid)
	case r.PoolParts > MaxPoolParts:
		return fmt.Errorf("%w: pool_parts is %d, at most %d", ErrInvalid, r.PoolParts, MaxPoolParts)
	case r.Pool != "" && r.IsPool():
		return fmt.Errorf("%w: pool names the pool that an engine uses; omit it for the pool itself", ErrInvalid)
	case len(r.Standbys()) > maxStandbys || slices.ContainsFunc(r.Standbys(), undialable):
		return fmt.Errorf("%w: pool_standbys is %q: expected at most %d endpoints of the form tcp://host:port, separated by commas",
			ErrInvalid, r.PoolStandbys, maxStandbys)
	}
	return nil
}

// checkSamePool refuses a rank that names another pool than the worker's other ranks. w may be nil.
func (w *worker) checkSamePool(r Registration) error {
	if r.Pool == "" || w == nil {
		return nil
	}
	for _, other := range w.sorted() {
		if other.Pool != "" && other.Pool != r.Pool && !other.Discovered {
			return conflict("instance %s dp_rank %d has pool %s: all ranks of a worker use one pool", r.Worker, other.Rank, other.Pool)
		}
	}
	return nil
}
