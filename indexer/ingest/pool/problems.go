package pool

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// shownNames bounds the names in a warning.
	shownNames = 4
	// grace is how long a problem must last before it becomes a warning. Doubts are raised at once. It is longer than
	// the ranks of an engine take to store one prompt, and than a survey takes to confirm a name.
	grace = 10 * time.Second
)

// problems has what the inventory needs for its doubts and warnings besides the choice.
type problems struct {
	unknown, refused     int // objects with an unknown form of key, and objects that there was no memory for
	unknownAt, refusedAt time.Time
	example              string                       // the latest unknown key
	since                map[catalog.Doubts]time.Time // when each doubt about the choice began
}

func (p *problems) clear() {
	p.unknown = 0
	p.refused = 0
}

// NoteUnknown counts the store (1) or the removal (-1) of an object whose verdict is Unknown.
func (inv *Inventory) NoteUnknown(key []byte, change int, now time.Time) {
	p := &inv.problems
	p.unknown = max(0, p.unknown+change)
	if change > 0 {
		if p.unknown == 1 || now != p.unknownAt {
			p.example = fmt.Sprintf("%.200q", key)
		}
		p.unknownAt = now
	}
}

// NoteRefused counts an object that there was no memory for.
func (inv *Inventory) NoteRefused(now time.Time) {
	inv.problems.refused++
	inv.problems.refusedAt = now
}

// problem is a reason why the loadable blocks may differ from those that an engine could load.
type problem struct {
	doubt    catalog.Doubts
	text     string // the warning, with its remedy; "" = no warning
	unusable bool   // the problem concerns most objects that may be the model's
}

// choiceProblems returns the current problems of the choice. They are derived anew on each call, so each ends as soon
// as the pool's objects, the engines' blocks or the catalog no longer cause it.
func (inv *Inventory) choiceProblems() (all []problem) {
	c := &inv.choice
	add := func(doubt catalog.Doubts, unusable bool, format string, args ...any) {
		all = append(all, problem{doubt, fmt.Sprintf(format, args...), unusable})
	}
	if len(c.unnamed) > 0 {
		add(catalog.DoubtPoolName, inv.fleet.KeyName == "", "no score: no name in the pool's keys fits this model; "+
			"register its engines by URL, and if that does not help, register the pool again with %s", inv.flagsFor(c.unnamed))
	}
	if len(c.ambiguous) > 0 {
		add(catalog.DoubtPoolAmbiguous, len(c.leaders) == 0, "the blocks of this model's engines show no single name in the pool's keys as theirs; "+
			"unless a rollout is in progress, register the pool again with %s", inv.flagsFor(c.ambiguous))
	}
	if c.unconfirmed != nil {
		all = append(all, problem{doubt: catalog.DoubtPoolAmbiguous}) // the engines may only be idle
	}
	if inv.fleet.Parts == 0 && slices.ContainsFunc(c.leaders, func(l *layout) bool { return l.vanished > 0 }) {
		all = append(all, problem{doubt: catalog.DoubtPoolAmbiguous}) // the next store shows which parts the engines need
	}
	if l := c.narrowed; l != nil {
		add(catalog.DoubtPoolAmbiguous, false, "the keys have %d parts, and blocks count with fewer; check --pool-parts, and that every rank stores",
			len(l.existing()))
	}
	if blocks, l := inv.commonestPart(); l != nil && inv.lackParts(blocks, l) {
		add(catalog.DoubtPoolKeys, blocks > 2*inv.Loadable(), "only %d of %d blocks have every part that an engine needs; the keys have %d parts; "+
			"check --pool-parts, and that every rank stores", inv.Loadable(), blocks, len(l.existing()))
	}
	if slices.ContainsFunc(inv.layouts, (*layout).lacks) {
		add(catalog.DoubtPoolKeys, false, "objects that were stored before their name fitted this model are not credited until the master lists them")
	}
	if tenant, unsure := inv.unsureTenant(); unsure {
		add(catalog.DoubtPoolUnlisted, false, "stores of the tenant %.100q may have been missed, and the master lists only the tenant default; "+
			"if this model's engines use it, move them to default and keep them apart by a prefix or tag", tenant)
	}
	if at := slices.IndexFunc(c.leaders, func(l *layout) bool { return l.unsure || hasUnprobedSuspects(l.parts) }); at >= 0 {
		add(catalog.DoubtPoolUnlisted, false, "objects of the tenant %.100q may have left without an event, and cannot be probed at the master's port %s (%v); "+
			"make that its --rpc_port and reachable, or move the engines to the tenant default",
			c.leaders[at].tenant, RPCPort, cmp.Or(inv.probeErr, errors.New("their keys are not known")))
	}
	return all
}

func (inv *Inventory) flagsFor(layouts []*layout) string {
	var flags []string
	for _, l := range layouts[:min(len(layouts), shownNames)] {
		if flag := inv.flagFor(l.name); !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	return strings.Join(flags, " or ")
}

// commonestPart finds the part with the most objects among the leading layouts, and returns that number of blocks and
// the part's layout. It skips ambiguous layouts, whose blocks may lack credit for that reason.
func (inv *Inventory) commonestPart() (blocks uint64, of *layout) {
	for _, l := range inv.choice.leaders {
		for _, p := range l.parts {
			if n := uint64(max(0, slices.Max(p.objects[:])-p.suspects)); n > blocks && !slices.Contains(inv.choice.ambiguous, l) {
				blocks = n
				of = l
			}
		}
	}
	return blocks, of
}

// lackParts reports whether more of a layout's blocks are incomplete than evictions and stores in progress explain.
// blocks is the result of commonestPart. A hybrid model has a stricter limit: it needs its window or state only at the
// end of a hit, so even a few incomplete blocks lower its scores.
func (inv *Inventory) lackParts(blocks uint64, l *layout) bool {
	switch {
	case inv.Reviewing() && inv.changed, inv.listing.open():
		return !inv.problems.since[catalog.DoubtPoolKeys].IsZero() // the count of loadable blocks is outdated
	case groupsOf(l.parts) > 1:
		return 9*blocks > 10*inv.Loadable()
	}
	rarest := blocks
	for _, parts := range inv.choice.counted {
		for _, p := range parts {
			if p.of == l {
				rarest = min(rarest, uint64(p.count()-p.suspects))
			}
		}
	}
	// A client that leaves breaks most blocks, but takes a similar share of every part.
	return blocks > 2*rarest || inv.Loadable() == 0
}

// unsureTenant returns a tenant whose objects may be the model's, and may be missing from the inventory.
func (inv *Inventory) unsureTenant() (string, bool) {
	leaders := inv.choice.leaders
	for _, tenant := range slices.Sorted(maps.Keys(inv.unsure)) {
		_, allowed := inv.fleet.allowsTenant(tenant)
		if allowed && len(leaders) == 0 || slices.ContainsFunc(leaders, func(l *layout) bool { return l.tenant == tenant }) {
			return tenant, true
		}
	}
	return "", false
}

// watchProblems records since when each current problem has lasted, and forgets the problems that have ended.
func (inv *Inventory) watchProblems(now time.Time) {
	since := map[catalog.Doubts]time.Time{}
	for _, p := range inv.choiceProblems() {
		since[p.doubt] = now
		if began, ok := inv.problems.since[p.doubt]; ok {
			since[p.doubt] = began
		}
	}
	inv.problems.since = since
}

// Doubts returns the inventory's doubts, as of the latest Tick.
func (inv *Inventory) Doubts() (all catalog.Doubts) {
	for doubt := range inv.problems.since {
		all |= doubt
	}
	if inv.problems.unknown+inv.problems.refused > 0 {
		all |= catalog.DoubtPoolKeys
	}
	return all
}

// Warnings returns the reasons why objects do not count, each with its remedy. unusable is the warning, if any, that
// concerns most objects that may be the model's. If no listing can count them again, objects with an unusable key are
// reported only for losses.ReportedFor.
func (inv *Inventory) Warnings(now time.Time) (out []string, unusable string) {
	tracked := 0
	for _, p := range inv.parts {
		if p.of.fit == fitting {
			tracked += slices.Max(p.objects[:])
		}
	}
	warn := func(most bool, format string, args ...any) {
		out = append(out, fmt.Sprintf(format, args...))
		if most {
			unusable = out[len(out)-1]
		}
	}
	p := &inv.problems
	current := func(objects int, at time.Time) bool {
		return objects > 0 && (!inv.Unlisted || now.Sub(at) < losses.ReportedFor)
	}
	switch {
	case !current(p.unknown, p.unknownAt):
	case p.example == `""`:
		warn(p.unknown > tracked, "%d objects are not credited: their events name no block hash and no key; start the master with --kv_events_emit_object_key", p.unknown)
	default:
		warn(p.unknown > tracked, "%d objects are not credited: their keys have no known form and name no block hash, such as %s; "+
			"upgrade kvcluster if an engine wrote them", p.unknown, p.example)
	}
	if current(p.refused, p.refusedAt) {
		warn(p.refused > tracked, "%d objects are not credited: the pool's keys exceed their share of the memory budget, or have too many names or parts; "+
			"raise the node's memory, or register the pool again with --pool-model", p.refused)
	}
	for _, found := range inv.choiceProblems() {
		if began, ok := p.since[found.doubt]; ok && now.Sub(began) >= grace && found.text != "" {
			warn(found.unusable, "%s", found.text)
		}
	}
	return out, unusable
}

// Notes tells the operator which name and number of parts were chosen, unless the registration states both.
func (inv *Inventory) Notes() (out []string) {
	for _, parts := range inv.choice.counted {
		l := parts[0].of
		alone := parts[len(parts)-1].of == l
		if alone && !l.bare() && (inv.fleet.KeyName == "" || inv.fleet.Parts == 0) {
			out = append(out, fmt.Sprintf("pooled blocks count as with %s --pool-parts %d", inv.flagFor(l.name), len(parts)))
		}
	}
	return out
}
