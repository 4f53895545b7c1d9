package state

import "slices"

// sourceTable maps source IDs to values. It is a two-level trie over the low bits of the ID, so a write copies only a
// few entries, and a copy of the table is an immutable snapshot. The zero value is empty.
type sourceTable[T any] struct {
	nodes [tableFanout]*[tableFanout][]sourceEntry[T]
	size  int
}

const tableFanout = 64

type sourceEntry[T any] struct {
	source uint64
	value  T
}

func (t *sourceTable[T]) get(source uint64) (value T, ok bool) {
	if node := t.nodes[source%tableFanout]; node != nil {
		leaf := node[source/tableFanout%tableFanout]
		for i := range leaf {
			if leaf[i].source == source {
				return leaf[i].value, true
			}
		}
	}
	return value, false
}

func (t *sourceTable[T]) set(source uint64, value T) {
	leaf := t.remove(source)
	*leaf = append(*leaf, sourceEntry[T]{source, value})
	t.size++
}

// remove deletes a source's entry and returns its leaf, which no snapshot shares.
func (t *sourceTable[T]) remove(source uint64) *[]sourceEntry[T] {
	node := new([tableFanout][]sourceEntry[T])
	if old := t.nodes[source%tableFanout]; old != nil {
		*node = *old
	}
	t.nodes[source%tableFanout] = node
	leaf := &node[source/tableFanout%tableFanout]
	before := len(*leaf)
	*leaf = slices.DeleteFunc(slices.Clone(*leaf), func(e sourceEntry[T]) bool { return e.source == source })
	t.size -= before - len(*leaf)
	return leaf
}

// all yields the entries as they were at the call, in no specified order.
func (t *sourceTable[T]) all(yield func(uint64, T) bool) {
	for _, node := range t.nodes { // a copy of the array
		for i := 0; node != nil && i < len(node); i++ {
			for _, e := range node[i] {
				if !yield(e.source, e.value) {
					return
				}
			}
		}
	}
}
