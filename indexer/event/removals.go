package event

import (
	"bytes"
	"fmt"
)

// vLLM sends one event for each evicted block. The events of one cache group differ only in their hash, so the
// decoder parses the first of them, and compares the bytes of the others with it.

// maxForms limits the cache groups of one series, because an event may be compared with each. Gemma 3 has six.
const maxForms = 16

// removalForm is the encoding of a removal of one block, without the hash.
type removalForm struct {
	head, tail []byte   // the bytes before and after the hash; they alias the payload
	event      int      // index of the first such event in the batch
	hashes     []uint64 // of all such events
	successor  int      // the form of the event after the latest such one
}

// series holds the forms of consecutive single removals from one tier: one for each cache group.
type series struct {
	forms [maxForms]removalForm
	n     int // forms in use; 0 = no series is open
	last  int // the form of the latest event
}

// match returns the hash and the end of the event at offset i, if it has this form.
func (f *removalForm) match(b []byte, i int) (hash uint64, next int, ok bool) {
	at := i + len(f.head)
	if at > len(b) || !bytes.Equal(b[i:at], f.head) {
		return 0, i, false
	}
	hash, at, ok = readHash(b, at)
	next = at + len(f.tail)
	return hash, next, ok && next <= len(b) && bytes.Equal(b[at:next], f.tail)
}

// extend consumes at most limit events that have one of the known forms, starting at offset i. The groups evict in
// a repeating order, so it first tries the form that followed the latest one before.
func (s *series) extend(b []byte, i, limit int) (events, next int) {
	form := s.forms[s.last].successor
	for misses := 0; misses < s.n && events < limit; {
		f := &s.forms[form]
		if hash, end, ok := f.match(b, i); ok {
			f.hashes = append(f.hashes, hash)
			s.forms[s.last].successor = form
			s.last = form
			form = f.successor
			i = end
			events++
			misses = 0
			continue
		}
		misses++
		form++
		if form == s.n {
			form = 0
		}
	}
	return events, i
}

// accepts reports whether a single removal of a new form may join the series. Removals from different groups
// commute, and those from different tiers do not.
func (s *series) accepts(ev *Event, events []Event) bool {
	for i := range s.n {
		if first := &events[s.forms[i].event]; first.Tier != ev.Tier || first.Group == ev.Group {
			return false
		}
	}
	return s.n < maxForms
}

// addToSeries makes the batch's latest event, b[from:to], a form if it is a single removal. It first ends a series
// that the event does not continue. hashesAt is the offset of the event's block_hashes, or 0.
func (d *Decoder) addToSeries(b []byte, from, to, hashesAt int) (added bool, err error) {
	s := &d.series
	index := len(d.events) - 1
	ev := &d.events[index]
	n, at, _ := arrayHeader(b, hashesAt)
	single := ev.Kind == Removed && hashesAt != 0 && n == 1
	if !single || !s.accepts(ev, d.events) {
		err = d.endSeries()
	}
	if !single || err != nil {
		return false, err
	}
	_, end, _ := readHash(b, at)
	s.forms[s.n] = removalForm{
		head:   b[from:at],
		tail:   b[end:to],
		event:  index,
		hashes: append(s.forms[s.n].hashes[:0], ev.Hashes[0]),
	}
	s.last = s.n
	s.n++
	return true, nil
}

// endSeries gives the first event of each form the hashes of all.
func (d *Decoder) endSeries() error {
	s := &d.series
	for i := range s.n {
		f := &s.forms[i]
		ev := &d.events[f.event]
		if len(f.hashes) > 1 {
			hashes, ok := d.hashes.reserve(len(f.hashes))
			if !ok {
				return fmt.Errorf("%w: more than %d hashes", ErrTooLarge, d.cfg.MaxHashes)
			}
			d.hashes.commit(copy(hashes, f.hashes))
			ev.Hashes = hashes
			ev.Merged = true
		}
		if d.announce != nil {
			d.announce(false, 0, ev.Hashes)
		}
	}
	s.close()
	return nil
}

// close forgets the forms, so that they keep no payload in memory.
func (s *series) close() {
	for i := range s.n {
		s.forms[i].head = nil
		s.forms[i].tail = nil
	}
	s.n = 0
}

// bytes returns the memory of the buffers.
func (s *series) bytes() (n int) {
	for i := 0; i < maxForms && s.forms[i].hashes != nil; i++ {
		n += 8 * cap(s.forms[i].hashes)
	}
	return n
}
