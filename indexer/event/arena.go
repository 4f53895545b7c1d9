package event

// arena provides the memory that the events of a batch point into. When its buffer is full, it allocates a
// larger one. Slices that were already committed keep pointing into the old buffer. An arena belongs to one
// Decoder and has no lock.
type arena[T any] struct {
	list []T // the current buffer; its length is the committed part
	old  int // elements that this batch committed in earlier buffers
	max  int // limit on the elements of one batch, checked when the buffer must grow
}

// reserve returns space for n elements without zeroing it. The next reserve returns the same space unless
// commit is called first. reserve returns false if growing the buffer would exceed the batch's limit.
func (a *arena[T]) reserve(n int) ([]T, bool) {
	used := len(a.list)
	if cap(a.list)-used < n {
		left := a.max - a.old - used
		if n > left {
			return nil, false
		}
		a.old += used
		a.list, used = make([]T, 0, min(max(2*cap(a.list), n, 64), left)), 0
	}
	return a.list[used : used+n : used+n], true
}

func (a *arena[T]) commit(n int) { a.list = a.list[:len(a.list)+n] }

// rollback truncates the current buffer to at most n elements. Space in replaced buffers is left to the
// garbage collector.
func (a *arena[T]) rollback(n int) { a.list = a.list[:min(n, len(a.list))] }

func (a *arena[T]) reset() { a.list, a.old = a.list[:0], 0 }
