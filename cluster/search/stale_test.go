package search

import (
	"testing"
	"time"
)

// A response that no owner contributes to needs the lease like any other.
func TestStaleWithoutAnOwner(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.kill("a")
		r.kill("b")
		x := r.nodes["c"].s.NewSearcher()
		defer x.Close()
		for _, stale := range []bool{false, true} {
			r.isolate(stale, "c")
			time.Sleep(7 * time.Second)
			if got := r.query("c", 1); !got.Partial || got.Stale != stale {
				r.fail("without owners: %+v, want stale = %t", got, stale)
			}
			x.Begin(t.Context()) // a prompt shorter than a block reads nothing
			if got, err := x.Completeness(); err != nil || got.Stale != stale {
				r.fail("without a read: %+v, %v, want stale = %t", got, err, stale)
			}
		}
		return r
	})
}

// An owner without a lease, such as one that has just restarted, marks only the responses that need it.
func TestStaleOwnerIsTheLastResort(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.isolate(true, "a")
		time.Sleep(7 * time.Second)
		for range 20 {
			if got := r.query("c", 1); got.Partial || got.Stale {
				r.fail("with a current owner: %+v", got)
			}
		}
		r.kill("b")
		if got := r.query("c", 1); got.Partial || !got.Stale {
			r.fail("with only the stale owner: %+v", got)
		}
		return r
	})
}
