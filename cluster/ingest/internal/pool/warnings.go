package pool

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/losses"
)

const (
	// shownNames bounds the names in a warning.
	shownNames = 4
	// grace is longer than the ranks of an engine take to store one prompt, and than a survey takes to show a name.
	grace = 10 * time.Second
)

// problems is the evidence for an inventory's warnings.
type problems struct {
	unknown, refused     int // objects
	unknownAt, refusedAt time.Time
	example              string    // the latest unknown key
	foreign              []string  // some names of other models
	decidedAt            time.Time // the latest Tick at which no name was undecided
	incompleteSince      time.Time // since when most blocks lack parts; zero = they do not
}

func (p *problems) clear() {
	p.unknown = 0
	p.refused = 0
	p.foreign = nil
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

func (inv *Inventory) noteForeign(n *name) {
	if p := &inv.problems; len(p.foreign) < shownNames && !slices.Contains(p.foreign, quoted(n)) {
		p.foreign = append(p.foreign, quoted(n))
	}
}

func quoted(n *name) string { return fmt.Sprintf("%.100q", n.String()) }

// commonestPart returns the number of blocks that have the most frequent part of a chosen name, and its layout.
func (inv *Inventory) commonestPart() (blocks uint64, of *layout) {
	for _, p := range inv.parts {
		if n := uint64(slices.Max(p.objects[:])); n > blocks && slices.Contains(inv.chosen, p.of.name) {
			blocks = n
			of = p.of
		}
	}
	return blocks, of
}

func (inv *Inventory) watchParts(now time.Time) {
	p := &inv.problems
	switch blocks, _ := inv.commonestPart(); {
	case blocks <= 2*inv.Loadable():
		p.incompleteSince = time.Time{}
	case p.incompleteSince.IsZero() && !inv.listing.open():
		p.incompleteSince = now
	}
}

// Warnings returns the reasons why objects do not count, with remedies. Unless a listing counts them again from time
// to time, as reloads says, objects with a problem are reported only for a while. unusable is the warning, if
// any, that concerns most objects that may be the model's.
func (inv *Inventory) Warnings(reloads bool, now time.Time) (out []string, unusable string) {
	tracked := 0
	for _, p := range inv.parts {
		tracked += slices.Max(p.objects[:])
	}
	warn := func(most bool, format string, args ...any) {
		out = append(out, fmt.Sprintf(format, args...))
		if most {
			unusable = out[len(out)-1]
		}
	}
	p := &inv.problems
	current := func(objects int, at time.Time) bool {
		return objects > 0 && (reloads || now.Sub(at) < losses.ReportedFor)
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
			"raise the node's memory, or register pool_model", p.refused)
	}
	var foreign, undecided []string
	for _, n := range inv.names {
		if n.foreign {
			foreign = append(foreign, quoted(n))
		}
	}
	for _, n := range inv.undecided {
		undecided = append(undecided, quoted(n))
	}
	switch others := slices.Concat(p.foreign, foreign); {
	case len(undecided) > 0 && now.Sub(p.decidedAt) >= grace:
		warn(len(inv.chosen) == 0, "blocks named %s are not credited: this model's engines do not show which name is theirs; register it as pool_model", some(undecided))
	case len(others) > 0 && len(foreign) == len(inv.names):
		warn(false, "no score: the pool's keys name only other models: %s; if one of them is this model, register that as pool_model", some(others))
	}
	if blocks, l := inv.commonestPart(); l != nil && !p.incompleteSince.IsZero() && now.Sub(p.incompleteSince) >= grace {
		warn(true, "only %d of %d blocks have every part that an engine needs; the keys have %d parts; check pool_parts, and that every rank stores",
			inv.Loadable(), blocks, len(l.parts))
	}
	return out, unusable
}

func some(names []string) string {
	if len(names) > shownNames {
		names = append(names[:shownNames], "others")
	}
	return strings.Join(names, ", ")
}

// Notes returns what the inventory has learned and the registration does not state.
func (inv *Inventory) Notes() (out []string) {
	for _, parts := range inv.counted {
		if n := parts[0].of.name; !n.bare() && (inv.cfg.KeyName == "" || inv.cfg.Parts == 0) {
			out = append(out, fmt.Sprintf("pooled blocks count with pool_model %s and pool_parts %d", quoted(n), len(parts)))
		}
	}
	return out
}
