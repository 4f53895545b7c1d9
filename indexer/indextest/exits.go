package indextest

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// checkedPaths is the number of a stream's paths whose exits are followed.
const checkedPaths = 8

// exitChecker follows the exits of some paths throughout a stream, with one cursor for each of their prefixes.
type exitChecker []followedExit

// followedExit is a block of a path, which is an exit of the blocks before it.
type followedExit struct {
	prefix indexer.Query
	local  uint64
	where  position
	cursor indexer.ExitCursor
	listed bool
}

// newExitChecker follows the first, the middle and the last block of some of the paths.
func newExitChecker(paths []indexer.Query) (c exitChecker) {
	for i := 0; i < len(paths); i += 1 + len(paths)/checkedPaths {
		path := paths[i]
		places := positions(path)
		if len(places) == 0 {
			continue
		}
		for _, depth := range []int{0, len(places) / 2, len(places) - 1} {
			prefix := path
			prefix.Locals = path.Locals[:depth]
			c = append(c, followedExit{prefix: prefix, local: path.Locals[depth], where: places[depth]})
		}
	}
	return c
}

// check requires that each held block has been listed, and is within the depth of its path. Neither may be true of a
// block that was never stored.
func (c exitChecker) check(r indexer.Reader, m *model) error {
	for i := range c {
		e := &c[i]
		for _, local := range r.AppendExits(nil, e.prefix, &e.cursor) {
			e.listed = e.listed || local == e.local
		}
		path := e.prefix
		path.Locals = path.Locals[:len(path.Locals)+1]
		reached := r.Depth(path) == len(path.Locals)
		held := false
		for slot := range m.count[e.where] {
			held = held || m.mask(e.where, slot) != 0
		}
		everHeld := len(m.ever[e.where]) > 0
		if held && !(e.listed && reached) || !everHeld && (e.listed || reached) {
			return fmt.Errorf("last block of %+v: held %t, ever %t, but listed as an exit %t, within the depth %t", path, held, everHeld, e.listed, reached)
		}
	}
	return nil
}
