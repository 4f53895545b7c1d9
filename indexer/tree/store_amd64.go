//go:build !race && !purego

package tree

// store is a plain move, which amd64 orders after all earlier accesses. The exchange of sync/atomic would also wait
// until the lane's earlier writes to cold memory are complete.
//
//go:noescape
func store(p *uint64, v uint64)
