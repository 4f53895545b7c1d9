//go:build invariants

package tree

// maybeAudit audits the lane and panics on an inconsistency. An audit takes time proportional to the lane's
// size, so the interval between audits grows quadratically with the size.
func (l *Lane) maybeAudit() {
	size := (l.stored + l.held[0] + l.held[1] + l.held[2] + l.held[3] + uint64(l.children.live)) / 200
	if l.frames%(1+size+size*size/100) != 0 {
		return
	}
	if err := l.audit(); err != nil {
		panic("tree: " + err.Error())
	}
}
