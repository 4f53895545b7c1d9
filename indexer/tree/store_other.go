//go:build !amd64 || race || purego

package tree

import "sync/atomic"

func store(p *uint64, v uint64) { atomic.StoreUint64(p, v) }
