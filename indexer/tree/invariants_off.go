//go:build !invariants

package tree

func (l *Lane) maybeAudit() {}
