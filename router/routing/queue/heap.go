package queue

import "container/heap"

// sorted is a heap whose items know their position, so that any item can be moved or removed.
type sorted[T any] struct {
	items    []T
	less     func(a, b T) bool
	position func(T) *int
}

func (s *sorted[T]) first() T      { return s.items[0] }
func (s *sorted[T]) add(item T)    { heap.Push(s, item) }
func (s *sorted[T]) remove(item T) { heap.Remove(s, *s.position(item)) }
func (s *sorted[T]) moved(item T)  { heap.Fix(s, *s.position(item)) }

// The other methods implement heap.Interface.

func (s *sorted[T]) Len() int           { return len(s.items) }
func (s *sorted[T]) Less(i, j int) bool { return s.less(s.items[i], s.items[j]) }

func (s *sorted[T]) Swap(i, j int) {
	s.items[i], s.items[j] = s.items[j], s.items[i]
	*s.position(s.items[i]) = i
	*s.position(s.items[j]) = j
}

func (s *sorted[T]) Push(item any) {
	*s.position(item.(T)) = len(s.items)
	s.items = append(s.items, item.(T))
}

func (s *sorted[T]) Pop() any {
	last := len(s.items) - 1
	item := s.items[last]
	clear(s.items[last:])
	s.items = s.items[:last]
	return item
}
