package pool

import (
	"maps"
	"path"
	"slices"
	"strings"
	"time"
)

// Models that share a tokenizer have the same hashes, so only the name in a key tells their blocks apart. It need not be
// the name that is served. Without Config.KeyName, a name counts by the first of these rules that leaves just one:
//
//  1. It spells the served name, as its engine would write that.
//  2. No name does, it spells no other registered model, and the index group has no engine to check it against.
//  3. It is a candidate of rule 1 or 2, and the pool has a block under it that an engine of the group holds.
//
// If several remain, none counts.

const (
	// defaultTenant is the only tenant that the master lists.
	defaultTenant = "default"
	// maxNames bounds the layouts that are tracked, and so their names. maxStems bounds the cache of parsed stems.
	maxNames = 64
	maxStems = 1 << 13
	// forgetAfter is how long a layout is remembered after its last object. An engine with other parts may follow.
	forgetAfter = time.Minute
)

// name is a model's name in the keys of one family and tenant.
type name struct {
	family       Family
	tenant, text string // tenant "" = the default
	layouts      []*layout
	spelled      bool // see rule 1
	foreign      bool // it is another model's
	witnessed    bool // see rule 3
}

// bare reports whether the keys are only hashes. Those always count.
func (n *name) bare() bool { return n.family == Plain && n.text == "" }

// String returns the name as pool_model takes it.
func (n *name) String() string {
	if n.tenant != "" {
		return n.tenant + "::" + n.text
	}
	return n.text
}

// The results of spells.
const (
	differs = iota
	tagged  // after a tag of SGLang, which can also be the beginning of another model's name
	exact
)

// spells reports how closely the name matches a served model.
func (n *name) spells(model string) int {
	text := strings.ToLower(n.text)
	model = strings.ToLower(model)
	if n.family != SGLang {
		last := text[strings.LastIndexByte(text, '@')+1:]
		if last == model || last == path.Base(model) {
			return exact
		}
		return differs
	}
	switch model = strings.ReplaceAll(model, "/", "-"); {
	case text == model:
		return exact
	case strings.HasSuffix(text, "_"+model):
		return tagged
	}
	return differs
}

// Fleet is what the catalog says about a pool's surroundings.
type Fleet struct {
	HasEngines bool     // the pool's index group has engines
	Models     []string // the other models that are registered
	KeyNames   []string // the Config.KeyName of their pools
}

// classify sets whether a name is spelled or foreign. Both are final.
func (inv *Inventory) classify(n *name) {
	if n.bare() || n.foreign {
		return
	}
	if given := inv.cfg.KeyName; given != "" {
		n.spelled = given == n.text || given == n.String()
		n.foreign = !n.spelled
		return
	}
	own := n.spells(inv.cfg.Model)
	spellsOther := slices.ContainsFunc(inv.fleet.Models, func(model string) bool { return n.spells(model) > own })
	claimed := own != exact && slices.Contains(inv.fleet.KeyNames, n.String())
	n.foreign = spellsOther || claimed || own == differs && inv.sawSpelled
	n.spelled = own != differs && !n.foreign
	inv.sawSpelled = inv.sawSpelled || n.spelled
}

// candidates returns the names that may be the model's, in sets of which at most one name counts. vLLM and SGLang can both
// serve the model, so each family has its own set of spelled names.
func (inv *Inventory) candidates() map[Family][]*name {
	sets := map[Family][]*name{}
	for _, n := range inv.names {
		switch {
		case n.foreign || n.bare():
		case n.spelled:
			sets[n.family] = append(sets[n.family], n)
		default:
			sets[0] = append(sets[0], n)
		}
	}
	return sets
}

// choose returns the name of a set that counts, or nil.
func (inv *Inventory) choose(set []*name) *name {
	if len(set) == 1 && (set[0].spelled || !inv.fleet.HasEngines) {
		return set[0]
	}
	set = slices.DeleteFunc(slices.Clone(set), unwitnessed)
	if len(set) == 1 {
		return set[0]
	}
	return nil
}

// decide chooses the names and parts that count. If they have changed, all rows are due for a Review.
func (inv *Inventory) decide() {
	for range 2 { // a spelled name makes earlier ones foreign
		for _, n := range inv.names {
			inv.classify(n)
		}
	}
	var chosen []*name
	inv.undecided = nil
	inv.rivals = nil
	sets := inv.candidates()
	for _, family := range slices.Sorted(maps.Keys(sets)) {
		if len(sets[family]) > 1 {
			inv.rivals = append(inv.rivals, sets[family]...)
		}
		if n := inv.choose(sets[family]); n != nil {
			chosen = append(chosen, n)
		} else {
			inv.undecided = append(inv.undecided, sets[family]...)
		}
	}
	inv.chosen = chosen
	var counted [][]*part
	for _, n := range inv.names {
		for _, l := range n.layouts {
			if !n.bare() && !slices.Contains(chosen, n) {
				continue
			}
			if parts := l.required(inv.cfg.Parts); parts != nil {
				counted = append(counted, slices.Clone(parts))
			}
		}
	}
	if !slices.EqualFunc(counted, inv.counted, slices.Equal) {
		inv.counted = counted
		inv.changed = true
		inv.BeginReview()
	}
}

// Follow applies a change of the catalog.
func (inv *Inventory) Follow(f Fleet) {
	inv.fleet = f
	inv.decide()
}

// Undecided reports whether some objects wait for the evidence of Witness.
func (inv *Inventory) Undecided() bool { return slices.ContainsFunc(inv.undecided, unwitnessed) }

// Contested reports whether Witness could still disprove the choice among several names.
func (inv *Inventory) Contested() bool { return slices.ContainsFunc(inv.rivals, unwitnessed) }

func unwitnessed(n *name) bool { return !n.witnessed }

// Witness records that an engine of the index group holds these blocks.
func (inv *Inventory) Witness(hashes []uint64) {
	for _, n := range inv.names {
		if n.foreign || n.witnessed {
			continue
		}
		n.witnessed = slices.ContainsFunc(hashes, func(hash uint64) bool { return n.has(inv.find(hash)) })
		if n.witnessed {
			inv.decide()
		}
	}
}

func (n *name) has(r row) bool {
	return r != nil && slices.ContainsFunc(n.layouts, func(l *layout) bool {
		return slices.ContainsFunc(l.parts, func(p *part) bool { return p.held(r) != 0 })
	})
}

// Families returns the families whose keys may be the model's.
func (inv *Inventory) Families() (all Family) {
	for _, n := range inv.names {
		if !n.foreign {
			all |= n.family
		}
	}
	return all
}

// Verdict says what became of an object.
type Verdict uint8

// The verdicts.
const (
	Tracked Verdict = iota
	Ignored         // another model's, or no block
	Unknown         // the form of its key is unknown
	Refused         // there is no memory for it
)

// parsedStem is the part that a stem names. It has none unless the verdict is Tracked.
type parsedStem struct {
	part    *part
	verdict Verdict
}

// partOf returns the part that a stem names. Removals teach parts too, because they may precede any store that is seen.
func (inv *Inventory) partOf(tenant string, s stem) parsedStem {
	if tenant == defaultTenant {
		tenant = ""
	}
	id := append(inv.scratch[:0], byte(s.family), byte(len(s.head)), byte(len(s.head)>>8), byte(len(s.tail)), byte(len(s.tail)>>8))
	id = append(append(append(id, s.head...), s.tail...), tenant...)
	inv.scratch = id
	if known, ok := inv.stems[string(id)]; ok {
		return known
	}
	parsed := parsedStem{verdict: Unknown}
	if f, ok := s.parse(); ok && len(tenant) <= maxKey {
		parsed = inv.track(tenant, f)
	}
	if len(inv.stems) == maxStems {
		clear(inv.stems)
	}
	if len(id) <= maxKey/8 { // real stems are far shorter
		inv.stems[string(id)] = parsed
	}
	return parsed
}

// track finds or adds the name, the layout and the part of a form.
func (inv *Inventory) track(tenant string, f form) parsedStem {
	n := &name{family: f.family, tenant: tenant, text: f.name}
	i := slices.IndexFunc(inv.names, func(o *name) bool { return o.family == n.family && o.tenant == tenant && o.text == n.text })
	if i >= 0 {
		n = inv.names[i]
	} else {
		inv.classify(n)
	}
	if i < 0 && n.foreign {
		inv.noteForeign(n)
		return parsedStem{verdict: Ignored}
	}
	at := slices.IndexFunc(n.layouts, func(l *layout) bool { return l.id == f.layout })
	if at < 0 {
		if inv.layouts == maxNames {
			return parsedStem{verdict: Refused}
		}
		inv.layouts++
		at = len(n.layouts)
		n.layouts = append(n.layouts, &layout{name: n, id: f.layout})
	}
	if i < 0 {
		inv.names = append(inv.names, n)
	}
	return inv.trackPart(n.layouts[at], f)
}

func (inv *Inventory) trackPart(l *layout, f form) parsedStem {
	if i := slices.IndexFunc(l.parts, func(p *part) bool { return p.part == f.part }); i >= 0 {
		return parsedStem{part: l.parts[i]}
	}
	if l.overflowed {
		return parsedStem{verdict: Refused}
	}
	defer inv.decide()
	column, ok := inv.columns.take()
	if !ok {
		l.overflowed = true
		return parsedStem{verdict: Refused}
	}
	p := &part{form: f, of: l, confirmed: column}
	l.insert(p)
	inv.parts = append(inv.parts, p)
	return parsedStem{part: p}
}

// forgetEmpty drops the layouts that have been empty for forgetAfter, and the names without one.
func (inv *Inventory) forgetEmpty(now time.Time) {
	before := inv.layouts
	expired := func(l *layout) bool {
		switch {
		case l.objects() > 0:
			l.emptySince = time.Time{}
		case l.emptySince.IsZero():
			l.emptySince = now
		case now.Sub(l.emptySince) >= forgetAfter:
			for _, p := range l.parts {
				inv.columns.release(p)
			}
			inv.parts = slices.DeleteFunc(inv.parts, func(p *part) bool { return p.of == l })
			inv.layouts--
			return true
		}
		return false
	}
	inv.names = slices.DeleteFunc(inv.names, func(n *name) bool {
		n.layouts = slices.DeleteFunc(n.layouts, expired)
		return len(n.layouts) == 0
	})
	if inv.layouts < before {
		clear(inv.stems)
		inv.decide()
	}
}
