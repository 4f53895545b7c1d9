package shard

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
)

// ErrPlacement is wrapped by every error of Place.
var ErrPlacement = errors.New("cannot place partitions")

// Member is a node that may own partitions.
type Member struct {
	Name   string
	Zone   string  // "" = no zone known
	Weight float64 // share relative to others; 0 = 1
	// Away members keep what they own. They get nothing, and nothing moves away from them
	// for balance.
	Away bool
}

func (m Member) weight() float64 {
	if m.Weight <= 0 {
		return 1
	}
	return m.Weight
}

// Placement says who owns every partition: Owners[p] are the names of its equal
// owners in order of name.
type Placement struct {
	Owners [][]string
}

// PlaceConfig says what to place.
type PlaceConfig struct {
	Partitions uint32
	// Replicas is the number of owners of a partition; members fewer than that own
	// all partitions.
	Replicas int
	// Weights is the measured weight of each partition (blocks, writes, reads in one
	// number); nil means that all weigh the same. None counts less than a hundredth of
	// the mean, so that empty ones are spread too.
	Weights []float64
	// Tolerance is how far a member may be from its share before copies move; 0 = 0.10.
	Tolerance float64
	// Fixed keeps copies where they are: only missing ones are placed, and only those
	// that are too many go.
	Fixed bool
	// Pinned partitions get missing copies and lose surplus ones, but do not move for zones or
	// balance. nil pins none.
	Pinned []bool
	// Light partitions weigh too little to matter. They are spread by number, apart from the
	// others, so that an overloaded member does not lose them all for nothing. nil marks none.
	Light []bool
	// MaxMoves asks for the next step instead of the end: either copies that are missing
	// or too many, or else at most so many moves for zones and balance, one for each
	// partition at most. 0 = the end. Steps that are carried out whole come to rest.
	MaxMoves int
}

// Place computes owners. It is a pure function: equal arguments give an equal
// result on every node. With a previous placement it moves as little as it can:
// copies of members that are gone are placed again, then copies move out of zones that
// have another one, then from members above their share to members below, until everyone
// is within the tolerance or no move helps. A placement that it returns as the end
// stays as it is when it is placed again.
//
// Owners of one partition lie in different zones as far as there are zones. Every choice
// prefers the partition's owner on the consistent hash ring, but that alone moves nothing.
func Place(cfg PlaceConfig, members []Member, previous *Placement) (Placement, error) {
	if cfg.Partitions == 0 || cfg.Replicas < 1 || len(members) == 0 {
		return Placement{}, fmt.Errorf("%w: %d partitions, %d replicas, %d members", ErrPlacement, cfg.Partitions, cfg.Replicas, len(members))
	}
	if cfg.Weights != nil && len(cfg.Weights) != int(cfg.Partitions) {
		return Placement{}, fmt.Errorf("%w: %d weights for %d partitions", ErrPlacement, len(cfg.Weights), cfg.Partitions)
	}
	members = slices.Clone(members)
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	for i := 1; i < len(members); i++ {
		if members[i].Name == members[i-1].Name {
			return Placement{}, fmt.Errorf("%w: two members named %s", ErrPlacement, members[i].Name)
		}
	}
	ring := &ring{partitions: cfg.Partitions, members: members}
	classes := []*placer{newPlacer(cfg, members, ring, false)}
	if slices.Contains(cfg.Light, true) {
		classes = append(classes, newPlacer(cfg, members, ring, true))
	}
	mended := false
	for _, p := range classes {
		p.keep(previous)
		p.mend()
		mended = mended || p.mended
	}
	out, room := Placement{Owners: make([][]string, cfg.Partitions)}, cfg.MaxMoves
	for _, p := range classes {
		switch {
		case cfg.Fixed:
		case cfg.MaxMoves == 0:
			for p.step(math.MaxInt) > 0 {
			}
		case !mended:
			room -= p.step(room)
		}
		p.report(out)
	}
	if ring.err != nil {
		return Placement{}, fmt.Errorf("%w: %w", ErrPlacement, ring.err)
	}
	return out, nil
}

// placer places either the light partitions or the others.
type placer struct {
	cfg      PlaceConfig
	members  []Member // in order of name
	zones    []int    // of members; one without a zone has one of its own
	ring     *ring
	parts    []int // the partitions to place; the others have no weight and no owners here
	replicas int
	weights  []float64 // of partitions
	owners   [][]int   // partition -> indices of members
	load     []float64 // member -> weight of its copies
	mean     float64   // load for each unit of member weight when no copy is missing
	mended   bool      // copies are missing in the previous placement, or too many
}

func newPlacer(cfg PlaceConfig, members []Member, ring *ring, light bool) *placer {
	p := &placer{
		cfg: cfg, members: members, ring: ring, replicas: min(cfg.Replicas, len(members)), weights: make([]float64, cfg.Partitions),
		owners: make([][]int, cfg.Partitions), load: make([]float64, len(members)),
	}
	if p.cfg.Tolerance == 0 {
		p.cfg.Tolerance = 0.10
	}
	if light { // which partitions are light changes, and that alone should not move them
		p.cfg.Tolerance *= 1.5
	}
	var shares, total float64
	zones := map[string]int{}
	for i, m := range members {
		zone, known := zones[m.Zone]
		if !known || m.Zone == "" {
			zone = i
			zones[m.Zone] = i
		}
		p.zones = append(p.zones, zone)
		shares += m.weight()
	}
	for _, w := range cfg.Weights {
		total += w
	}
	room := p.replicas + 1 // more owners are rare: one allocation for nearly all
	all := make([]int, len(p.owners)*room)
	least := total / float64(cfg.Partitions) / 100
	for part := range p.weights {
		if light != (part < len(cfg.Light) && cfg.Light[part]) {
			continue
		}
		p.parts = append(p.parts, part)
		p.owners[part] = all[part*room : part*room : (part+1)*room]
		p.weights[part] = 1
		if total > 0 && !light {
			p.weights[part] = max(least, cfg.Weights[part])
		}
		p.mean += p.weights[part] * float64(p.replicas) / shares
	}
	return p
}

// keep takes over the previous owners that still are members.
func (p *placer) keep(previous *Placement) {
	if previous == nil {
		return
	}
	index := make(map[string]int, len(p.members))
	for i, m := range p.members {
		index[m.Name] = i
	}
	for _, part := range p.parts {
		if part >= len(previous.Owners) {
			return
		}
		for _, name := range previous.Owners[part] {
			if i, ok := index[name]; ok {
				p.add(part, i)
			} else {
				p.mended = true
			}
		}
	}
}

func (p *placer) add(part, member int) {
	p.owners[part] = append(p.owners[part], member)
	p.load[member] += p.weights[part]
}

func (p *placer) drop(part, member int) {
	at := slices.Index(p.owners[part], member)
	p.owners[part] = slices.Delete(p.owners[part], at, at+1)
	p.load[member] -= p.weights[part]
}

// clashes reports whether an owner of part other than except lies in member's zone.
func (p *placer) clashes(part, member, except int) bool {
	for _, o := range p.owners[part] {
		if o != except && p.zones[o] == p.zones[member] {
			return true
		}
	}
	return false
}

// ratio is what a member carries for each unit of its weight.
func (p *placer) ratio(member int) float64 { return p.load[member] / p.members[member].weight() }

// with is its ratio with one more copy.
func (p *placer) with(part, member int) float64 {
	return p.ratio(member) + p.weights[part]/p.members[member].weight()
}

// report writes the owners of p's partitions to out.
func (p *placer) report(out Placement) {
	for _, part := range p.parts {
		owners := p.owners[part]
		slices.Sort(owners) // members are in order of name
		out.Owners[part] = make([]string, len(owners))
		for i, o := range owners {
			out.Owners[part][i] = p.members[o].Name
		}
	}
}

// Moves counts the copies that are in b but not in a.
func Moves(a, b Placement) int {
	n := 0
	for part, owners := range b.Owners {
		for _, o := range owners {
			if part >= len(a.Owners) || !slices.Contains(a.Owners[part], o) {
				n++
			}
		}
	}
	return n
}
