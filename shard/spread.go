package shard

import (
	"cmp"
	"math"
	"slices"
)

// StripeOwners has the names of the owners of each stripe of a partition.
type StripeOwners [Stripes][]string

// HotPartition is a partition that is too heavy to be placed whole.
type HotPartition struct {
	Loads  [Stripes]float64
	Owners StripeOwners // the current owners; all must be members
}

// SpreadConfig is the input of Spread.
type SpreadConfig struct {
	Replicas int
	Total    float64 // load of all partitions, hot or not, counted once
	Hot      []HotPartition
	Ingest   [Stripes]string // the node that ingests the most of a stripe's sources, if any
}

// The cost of a layout is the fullest member's load over its share, plus these terms.
const (
	fanOutCost = 0.07 // per doubling of the owners that a query needs
	remoteCost = 0.10 // if no stripe is owned by its ingest node
	zoneCost   = 1000 // if a stripe could use more zones or machines, which outranks balance
	// minGain is how much cheaper a layout must be to replace the present one. Every change
	// lowers the cost, so planning converges.
	minGain = 0.04
)

const (
	// slack is how far a member may exceed its share for the sake of fewer moves and owners.
	slack = 1.02
	// sliver is the fraction of a mean share below which a partition does not use another replica set.
	sliver = 0.04
)

// Spread returns better owners for the stripes of the hot partitions, in their order, or nil if
// the present ones are good enough. It is a pure function.
//
// The hot partitions lie side by side on a line that is divided into replica sets (see
// replicaSets). Each uses only the sets that it overlaps, and leaves the rest of the line to
// the partitions that Place distributes.
func Spread(cfg SpreadConfig, members []Member) []StripeOwners {
	if len(cfg.Hot) == 0 || len(members) == 0 || cfg.Replicas < 1 || cfg.Total <= 0 {
		return nil
	}
	s := newSpreader(cfg, members)
	s.placeStripes()
	s.refine()
	wanted, present := make([]StripeOwners, len(cfg.Hot)), make([]StripeOwners, len(cfg.Hot))
	for p, h := range cfg.Hot {
		present[p] = h.Owners
		for stripe, set := range s.placed[p] {
			for _, m := range set.members {
				wanted[p][stripe] = append(wanted[p][stripe], s.members[m].Name)
			}
		}
	}
	if s.cost(wanted) > s.cost(present)-minGain {
		return nil
	}
	return wanted
}

// spreader holds the working state of one call of Spread. Its loads are fractions of SpreadConfig.Total.
type spreader struct {
	SpreadConfig
	members     []Member       // ordered by zone, machine and name
	memberIndex map[string]int // index into members, by name
	domains     domains
	shares      []float64     // by member; see feasibleShares
	sets        []*replicaSet // in order along the unit line
	cold        float64       // load of the partitions that are not hot

	load    []float64              // by member: load of the stripes placed so far
	allowed [][]*replicaSet        // by hot partition: the sets that it may use
	placed  [][Stripes]*replicaSet // by hot partition: the set of each stripe; nil = not placed yet
}

func newSpreader(cfg SpreadConfig, members []Member) *spreader {
	s := &spreader{SpreadConfig: cfg, members: slices.Clone(members), memberIndex: map[string]int{}, cold: 1, load: make([]float64, len(members))}
	s.Replicas = min(s.Replicas, len(members))
	slices.SortFunc(s.members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Zone, b.Zone), cmp.Compare(a.Machine, b.Machine), cmp.Compare(a.Name, b.Name))
	})
	for i, m := range s.members {
		s.memberIndex[m.Name] = i
	}
	s.domains = domainsOf(s.members)
	s.shares = feasibleShares(s.members, s.domains, s.Replicas)
	s.sets = replicaSets(s.shares, s.Replicas)
	for p := range s.Hot {
		s.cold = max(0, s.cold-s.partitionLoad(p))
	}
	return s
}

func (s *spreader) stripeLoad(p int, stripe Stripe) float64 { return s.Hot[p].Loads[stripe] / s.Total }

func (s *spreader) partitionLoad(p int) (sum float64) {
	for stripe := range AllStripes.All() {
		sum += s.stripeLoad(p, stripe)
	}
	return sum
}

// placeStripes gives each hot partition an interval of the line and places its stripes there.
func (s *spreader) placeStripes() {
	s.allowed, s.placed = make([][]*replicaSet, len(s.Hot)), make([][Stripes]*replicaSet, len(s.Hot))
	share := float64(s.Replicas) / float64(len(s.members))
	at, spare := 0.0, s.cold
	for p := range s.Hot {
		load := s.partitionLoad(p)
		// Skipping to the next set, and leaving the gap to cold partitions, may let this partition fit in one set.
		if i := slices.IndexFunc(s.sets, func(r *replicaSet) bool { return r.from >= at }); i >= 0 {
			if next := s.sets[i]; next.from-at < load && next.from-at <= spare && load <= next.to-next.from {
				at, spare = next.from, spare-(next.from-at)
			}
		}
		capacity := map[*replicaSet]float64{}
		for _, set := range s.sets {
			capacity[set] = min(set.to, at+load) - max(set.from, at)
		}
		widest := slices.MaxFunc(s.sets, func(a, b *replicaSet) int { return cmp.Compare(capacity[a], capacity[b]) })
		s.allowed[p] = slices.DeleteFunc(slices.Clone(s.sets), func(r *replicaSet) bool { return r != widest && capacity[r] < sliver*share })
		s.placePartition(p, capacity)
		at += load
	}
}

// placePartition places the heaviest stripes first, each in the set with the highest affinity in which it fits.
// A stripe that fits nowhere goes to the set with the most remaining capacity.
func (s *spreader) placePartition(p int, capacity map[*replicaSet]float64) {
	stripes := slices.Collect(AllStripes.All())
	slices.SortStableFunc(stripes, func(a, b Stripe) int { return cmp.Compare(s.stripeLoad(p, b), s.stripeLoad(p, a)) })
	for least := 2*s.Replicas + 1; least >= -1; least-- {
		for _, stripe := range stripes {
			if s.placed[p][stripe] != nil {
				continue
			}
			load := s.stripeLoad(p, stripe)
			var best *replicaSet
			for _, set := range s.allowed[p] {
				fits := capacity[set] >= load/2 || load == 0
				if (least < 0 || fits && s.affinity(p, stripe, set) >= least) && (best == nil || capacity[set] > capacity[best]) {
					best = set
				}
			}
			if best != nil {
				capacity[best] -= load
				s.put(p, stripe, best)
			}
		}
	}
}

// affinity counts the members of a set that already own the stripe. Containing the stripe's ingest node
// outweighs all of them.
func (s *spreader) affinity(p int, stripe Stripe, set *replicaSet) (score int) {
	for _, m := range set.members {
		if s.members[m].Name == s.Ingest[stripe] {
			score += s.Replicas + 1
		}
		if slices.Contains(s.Hot[p].Owners[stripe], s.members[m].Name) {
			score++
		}
	}
	return score
}

// put moves a stripe to a set and returns by how much the squared overload of members grows.
func (s *spreader) put(p int, stripe Stripe, set *replicaSet) (growth float64) {
	add := func(set *replicaSet, load float64) {
		for _, m := range set.members {
			before := max(0, s.load[m]/s.shares[m]-slack)
			s.load[m] += load
			after := max(0, s.load[m]/s.shares[m]-slack)
			growth += after*after - before*before
		}
	}
	if old := s.placed[p][stripe]; old != nil {
		add(old, -s.stripeLoad(p, stripe))
	}
	add(set, s.stripeLoad(p, stripe))
	s.placed[p][stripe] = set
	return growth
}

// refine moves and swaps stripes while that relieves overloaded members.
func (s *spreader) refine() {
	const maxSweeps, minRelief = 8, 1e-6
	overloaded := func(m int) bool { return s.load[m] > slack*s.shares[m] }
	for sweep, improved := 0, true; improved && sweep < maxSweeps; sweep++ {
		improved = false
		for p := range s.Hot {
			for a := range AllStripes.All() {
				if s.stripeLoad(p, a) == 0 || !slices.ContainsFunc(s.placed[p][a].members, overloaded) {
					continue
				}
				for _, to := range s.allowed[p] {
					if from := s.placed[p][a]; s.put(p, a, to) < -minRelief {
						improved = true
					} else {
						s.put(p, a, from)
					}
				}
				for b := range AllStripes.All() {
					from, to := s.placed[p][a], s.placed[p][b]
					if s.put(p, a, to)+s.put(p, b, from) < -minRelief {
						improved = true
					} else {
						s.put(p, a, from)
						s.put(p, b, to)
					}
				}
			}
		}
	}
}

// cost rates a layout of the hot partitions.
func (s *spreader) cost(layout []StripeOwners) float64 {
	load := make([]float64, len(s.members))
	var hot, extra, clash float64
	for p, owners := range layout {
		held := make([]StripeSet, len(s.members))
		for stripe := range AllStripes.All() {
			var set []int
			for _, name := range owners[stripe] {
				m := s.memberIndex[name]
				load[m] += s.stripeLoad(p, stripe)
				held[m] |= stripe.Set()
				set = append(set, m)
			}
			if s.domains.crowded(set) {
				clash = zoneCost
			}
			if !slices.Contains(owners[stripe], s.Ingest[stripe]) {
				extra += remoteCost * s.stripeLoad(p, stripe)
			}
		}
		hot += s.partitionLoad(p)
		extra += fanOutCost * s.partitionLoad(p) * math.Log2(float64(coverSize(held)))
	}
	return s.fullest(load) + clash + extra/hot
}

// fullest returns the highest load over share after the cold partitions are distributed to the least loaded
// members. No member can take more than one replica of each cold partition.
func (s *spreader) fullest(load []float64) float64 {
	level := solve(float64(s.Replicas)*s.cold, func(level float64) (sum float64) {
		for m, share := range s.shares {
			sum += min(s.cold, max(0, level*share-load[m]))
		}
		return sum
	})
	for m, share := range s.shares {
		level = max(level, load[m]/share)
	}
	return level
}

// coverSize returns how many of the sets a query needs, chosen greedily as the search does.
func coverSize(sets []StripeSet) (n int) {
	for rest := AllStripes; ; n++ {
		best := rest & slices.MaxFunc(sets, func(a, b StripeSet) int { return cmp.Compare((a & rest).Len(), (b & rest).Len()) })
		if best == 0 {
			return max(n, 1)
		}
		rest &^= best
	}
}
