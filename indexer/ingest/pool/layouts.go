package pool

import (
	"cmp"
	"slices"
)

const (
	// maxLayouts bounds the layouts that are known. Those that do not fit may take half of them.
	maxLayouts = 1024
	// maxStems bounds the cache of parsed stems.
	maxStems = 1 << 13
	// spareParts bounds the parts that are tracked for unclaimed names, because each one widens every row.
	spareParts = 32
)

// layout is a model's name in the keys, together with one way in which the engines that use the name split their blocks
// into parts. A name has several layouts if its engines differ in release or configuration.
type layout struct {
	name
	id         string // see form.layout
	fit        fit
	parts      []*part // the parts that have columns, sorted by position
	overflowed bool    // a further part has no column
	// vanished counts the parts that have lost their last object since the latest store. The engines may still need them.
	vanished int
	// skipped counts the objects that are not tracked, and recounted those since the open listing began.
	skipped, recounted int

	// The fields below are used only if the master does not list the layout's tenant; see probe.go.
	lacksKeys bool // the open listing cannot probe some object
	unprobed  bool // the latest listing has not probed all objects
	unsure    bool // objects may have left unseen since they were last probed
}

func (l *layout) insert(p *part) {
	at, _ := slices.BinarySearchFunc(l.parts, p, func(a, b *part) int {
		return cmp.Or(slices.Compare(a.position[:], b.position[:]), cmp.Compare(a.part, b.part))
	})
	l.parts = slices.Insert(l.parts, at, p)
}

// existing returns the parts that have objects.
func (l *layout) existing() []*part {
	return slices.DeleteFunc(slices.Clone(l.parts), func(p *part) bool { return p.count() == 0 })
}

// objects returns the number of objects, whether or not they are tracked.
func (l *layout) objects() int {
	n := l.skipped
	for _, p := range l.parts {
		n += p.count()
	}
	return n
}

// has reports whether the layout has an object of a row's block, in any part.
func (l *layout) has(r row) bool {
	return slices.ContainsFunc(l.parts, func(p *part) bool { return p.held(r) != 0 })
}

// Verdict says what a key is.
type Verdict uint8

// The verdicts.
const (
	Known   Verdict = iota // the key names a part of a block
	Ignored                // the key names no block, or belongs to one of too many other models
	Unknown                // the key's form is unknown
	Refused                // there is no memory for the key's layout
)

// parsedStem is what all objects with one stem and tenant share.
type parsedStem struct {
	verdict Verdict
	form    form
	of      *layout // nil unless the verdict is Known
	part    *part   // nil while it has no columns
}

func tenantOrDefault(tenant string) string { return cmp.Or(tenant, DefaultTenant) }

// parse returns the meaning of a stem under a tenant, from the cache if possible. It adds the stem's layout if that is
// new.
func (inv *Inventory) parse(tenant string, s stem) *parsedStem {
	tenant = tenantOrDefault(tenant)
	id := append(inv.scratch[:0], byte(s.family), byte(len(s.head)), byte(len(s.head)>>8), byte(len(s.tail)), byte(len(s.tail)>>8))
	id = append(append(append(id, s.head...), s.tail...), tenant...)
	inv.scratch = id
	if known, ok := inv.stems[string(id)]; ok {
		return known
	}
	parsed := &parsedStem{verdict: Unknown}
	if f, ok := s.parse(); ok && len(tenant) <= maxKey {
		parsed = inv.place(name{f.family, tenant, f.name}, f)
	}
	if len(inv.stems) == maxStems {
		clear(inv.stems)
	}
	if len(id) <= maxKey/8 { // real stems are far shorter
		inv.stems[string(id)] = parsed
	}
	return parsed
}

// place finds or adds the layout of a form.
func (inv *Inventory) place(n name, f form) *parsedStem {
	if i := slices.IndexFunc(inv.layouts, func(l *layout) bool { return l.name == n && l.id == f.layout }); i >= 0 {
		return &parsedStem{form: f, of: inv.layouts[i], part: inv.layouts[i].find(f)}
	}
	l := &layout{name: n, id: f.layout, fit: inv.fleet.fitOf(n)}
	switch {
	case l.fit != fitting && len(inv.layouts) >= maxLayouts/2:
		return &parsedStem{verdict: Ignored}
	case len(inv.layouts) == maxLayouts:
		return &parsedStem{verdict: Refused}
	}
	// The layouts are sorted, so that warnings list them in the same order whichever was seen first.
	at, _ := slices.BinarySearchFunc(inv.layouts, l, func(a, b *layout) int {
		return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.text, b.text), cmp.Compare(a.id, b.id))
	})
	inv.layouts = slices.Insert(inv.layouts, at, l)
	inv.undecided = true
	return &parsedStem{form: f, of: l}
}

func (l *layout) find(f form) *part {
	if i := slices.IndexFunc(l.parts, func(p *part) bool { return p.part == f.part }); i >= 0 {
		return l.parts[i]
	}
	return nil
}

// tracks reports whether the new objects of a stem get a bit in the table, or are only counted. Those of an unclaimed
// name get one while there is memory to spare, because an engine may soon report that name, and the engines' blocks may
// show that the name is theirs.
func (inv *Inventory) tracks(s *parsedStem) bool {
	switch {
	case s.of.fit == fitting:
		return true
	case s.of.fit == foreign, inv.fleet.KeyName != "":
		return false
	}
	headroom := inv.table.headroom
	return (s.part != nil || len(inv.parts) < spareParts) && headroom.Used() < headroom.Limit()/2
}

// admit returns the part of a stem, and adds the part if it is new. It returns nil if no columns are left for it.
func (inv *Inventory) admit(s *parsedStem) *part {
	if s.part == nil {
		s.part = s.of.find(s.form)
	}
	if s.part != nil {
		return s.part
	}
	if inv.columns.available() < 2 {
		s.of.overflowed = true
		inv.undecided = true
		return nil
	}
	s.part = &part{form: s.form, of: s.of}
	s.part.confirmed, _ = inv.columns.take()
	if s.of.unlisted() {
		s.part.suspect, _ = inv.columns.take()
	}
	s.of.insert(s.part)
	inv.parts = append(inv.parts, s.part)
	return s.part
}

// forgetEmpty drops the parts and layouts without objects, except remembered ones. No listing may be open, because
// it has bits of theirs.
func (inv *Inventory) forgetEmpty() {
	before := len(inv.parts) + len(inv.layouts)
	inv.parts = slices.DeleteFunc(inv.parts, func(p *part) bool {
		if p.count() > 0 || p.remembered && p.of.fit == fitting {
			return false
		}
		inv.columns.release(p)
		p.of.parts = filter(p.of.parts, func(other *part) bool { return other != p })
		return true
	})
	inv.layouts = slices.DeleteFunc(inv.layouts, func(l *layout) bool { return l.objects() == 0 && len(l.parts) == 0 })
	if len(inv.parts)+len(inv.layouts) < before {
		clear(inv.stems)
		inv.undecided = true
	}
}
