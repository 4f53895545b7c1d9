package query

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// collect puts the credited slots of all paths on the board, and overwrites the results. Most slots below a system
// prompt have equal figures, and go there together. before is a view from before the read.
func (s *Scorer) collect(results []indexer.Sets, before *catalog.View) {
	found := &s.found
	for i := range results {
		found.Details &= results[i].Details
	}
	for i := range results {
		if found.Details&indexer.OwnPrefixes == 0 {
			results[i].Own = results[i].Own[:0]
		}
	}
	pin := s.Pin()
	if shared, ok := s.findCommon(results, pin); ok {
		s.creditCommon(&shared)
		for i := range results {
			results[i].Remove(s.common)
		}
	}
	for i := range results {
		s.creditEach(&results[i], pin, before)
	}
	for i := range results {
		found.raiseMixed(results[i].Mixed)
	}
}

// findCommon sets s.common to many slots that are credited at the pin and agree in all tables, and returns their
// figures. ok is false if it finds none.
func (s *Scorer) findCommon(results []indexer.Sets, pin uint64) (shared figures, ok bool) {
	if !rowsAreShared(results) {
		return shared, false
	}
	// Only the holders vote. They are a minority if the model serves several system prompts.
	s.alike.Reset()
	for i := range results {
		results[i].Scores.AddSlotsTo(&s.alike)
		results[i].Own.AddSlotsTo(&s.alike)
	}
	s.common.Reset()
	for i, word := range s.found.Roster.words {
		s.common = append(s.common, word.creditedAt(pin)&s.alike.Word(uint32(i)))
	}
	for i := range results {
		score, scored := s.narrowCommon(results[i].Scores)
		own, owns := s.narrowCommon(results[i].Own)
		mixed, _ := s.narrowCommon(results[i].Mixed)
		shared.score.Raise(&score)
		shared.own.Raise(&own)
		shared.mixed.Raise(indexer.PrefixOf(mixed))
		ok = ok || scored || owns
	}
	return shared, ok && !s.common.Empty()
}

// rowsAreShared reports whether the rows are at most three quarters of the slots. With more, few slots have equal
// figures, and the vote would cost more than it saves. The result affects only the cost of a query.
func rowsAreShared(results []indexer.Sets) bool {
	rows, slots := 0, 0
	for i := range results {
		rows += len(results[i].Scores) + len(results[i].Own)
		slots += results[i].Scores.Len() + results[i].Own.Len()
	}
	return 4*rows <= 3*slots
}

// narrowCommon keeps the slots of s.common that have the most common figures in a table. If more of them are not in the
// table, it keeps those, and listed is false.
func (s *Scorer) narrowCommon(t indexer.Table) (d Depths, listed bool) {
	if len(t) == 0 {
		return d, false
	}
	s.table = append(s.table[:0], t...)
	s.table.Keep(s.common)
	d = s.table.Common(&s.alike)
	listed = s.alike.Len() > s.common.Len()-s.table.Len()
	for i := range s.table {
		if row := &s.table[i]; !listed || row.Depth != d {
			s.common[row.Word] &^= row.Bits
		}
	}
	if !listed {
		return Depths{}, false
	}
	s.common.Keep(s.alike)
	return d, true
}

// creditCommon puts s.common on the board. It looks up the places of those slots or of the others, whichever are fewer.
func (s *Scorer) creditCommon(shared *figures) {
	found := &s.found
	roster := found.Roster
	found.setCommon(shared)
	most := 2*s.common.Len() > len(roster.Ranks)
	if most {
		found.markAll(len(roster.Ranks))
	}
	for i, word := range s.common {
		flip := word
		if most {
			flip = roster.words[i].live &^ word
		}
		for ; flip != 0; flip &= flip - 1 {
			found.flip(roster.places[64*i+bits.TrailingZeros64(flip)])
		}
		if s.counted {
			roster.noteMatches(i, word)
		}
		for marked := word & roster.words[i].marked; marked != 0 && !s.behind.more; marked &= marked - 1 {
			s.noteBehindAt(roster.places[64*i+bits.TrailingZeros64(marked)])
		}
	}
}

// creditEach puts the slots of one path on the board one by one.
func (s *Scorer) creditEach(r *indexer.Sets, pin uint64, before *catalog.View) {
	places := s.found.Roster.places
	s.keepCredited(&r.Scores, pin, before)
	s.found.raiseAll(r.Scores, places)
	s.keepCredited(&r.Own, pin, before)
	for i := range r.Own {
		for slot := range r.Own[i].Slots {
			s.found.setApart(places[slot]).own.Raise((*Depths)(&r.Own[i].Depth))
		}
	}
}

// keepCredited keeps the slots of a table whose ranks held them at the pin and are credited.
func (s *Scorer) keepCredited(t *indexer.Table, pin uint64, before *catalog.View) {
	roster := s.found.Roster
	s.alike.Reset()
	t.AddSlotsTo(&s.alike)
	credited := s.alike[:min(len(s.alike), len(roster.words))]
	complete := len(credited) == len(s.alike)
	for i, listed := range credited {
		word := roster.words[i]
		kept := listed & word.live
		for unsure := kept &^ (word.creditedAt(pin) &^ word.marked); unsure != 0; unsure &= unsure - 1 {
			p := roster.places[64*i+bits.TrailingZeros64(unsure)]
			if roster.settled[p] > pin && !s.creditUnsettled(p, pin, before) {
				kept &^= unsure & -unsure
			}
		}
		if s.counted {
			roster.noteMatches(i, kept)
		}
		credited[i] = kept
		complete = complete && kept == listed
	}
	if !complete {
		t.Keep(credited)
	}
}

// raiseMixed adds the mixed prefixes of the places that are on the board.
func (r *Result) raiseMixed(mixed indexer.Table) {
	for i := range mixed {
		for slot := range mixed[i].Slots {
			if p := r.Roster.placeOf(slot); p != nowhere && r.Has(p) {
				r.setApart(p).mixed.Raise(indexer.PrefixOf(mixed[i].Depth))
			}
		}
	}
}

// creditUnsettled reports whether a rank that is not settled at the pin counts, and notes it as behind if so.
func (s *Scorer) creditUnsettled(p Place, pin uint64, before *catalog.View) bool {
	roster := s.found.Roster
	if roster.settled[p] == neverCredited {
		return false
	}
	if pin >= roster.index && s.behind.more { // the rank is as it was at the pin, and would not be named
		return true
	}
	rank := roster.rankAt(p)
	if rank.Incarnation > pin {
		return false
	}
	if rank.ConditionSince > pin && before.Joining(roster.Group.ID, rank.Slot) {
		return false // its first replay ended during the read
	}
	s.noteBehindAt(p)
	return true
}

func (s *Scorer) noteBehindAt(p Place) {
	roster := s.found.Roster
	s.NoteBehind(roster.workerAt(p).Instance, roster.Ranks[p].Number, roster.rankAt(p).Condition)
}
