package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// The tests in this file measure cost in Lane.steps, which does not depend on the machine.

// stepsOf returns the most steps that any of 20 calls of f takes. A warm-up call first lets the data
// structures grow.
func stepsOf(l *Lane, f func()) uint64 {
	f()
	most := uint64(0)
	for range 20 {
		before := l.steps
		f()
		most = max(most, l.steps-before)
	}
	return most
}

// TestCostOfOneAmongMany checks that the cost of one slot's drops and stores is independent of the number of
// other holders of the chain, including holders with islands and lower tiers.
func TestCostOfOneAmongMany(t *testing.T) {
	const length = 100
	path := sequence(1, length)
	build := func(holders int) (*Lane, [2]sender) {
		l := openTest(t, LaneConfig{})
		for i := range holders {
			s := sender{l: l, slot: indexer.Slot(i)}
			switch (i + 1) % 4 {
			case 0:
				s.store(0, 0, indexer.Parent{}, path[:length/2])
			case 1:
				s.store(0, 0, indexer.Parent{}, path[:length-1])
				s.drop(0, 1+i/4%80, 1)
			case 2:
				s.store(0, 0, indexer.Parent{}, path[:length-1])
				s.drop(0, 1, 10)
			case 3:
				s.store(0, 0, indexer.Parent{}, path[:length-2])
				s.begin().Claim(indexer.Host, indexer.MakeRange(0, i/4%80, 5))
				l.Apply(s.b.Frame())
			}
		}
		return l, [2]sender{{l: l, slot: 43}, {l: l, slot: indexer.Slot(holders - 41)}}
	}
	for name, change := range map[string]func(s *[2]sender){
		"the end that one alone has": func(s *[2]sender) {
			s[0].store(0, length/2, indexer.Parent{}, path[length/2:])
			s[0].drop(0, length/2, length/2)
		},
		"a block in the middle": func(s *[2]sender) {
			s[0].drop(0, 20, 1)
			s[0].store(1, 0, indexer.Parent{Kind: indexer.ParentName, Pos: 19}, path[20:21])
			s[0].drop(1, 0, 1)
			s[0].store(1, 0, indexer.Parent{Kind: indexer.ParentName, Pos: 19}, path[20:21])
			s[0].clear()
			s[0].store(0, 0, indexer.Parent{}, path[:length/2])
		},
		"all that two of them hold": func(s *[2]sender) {
			s[0].clear()
			s[1].clear()
			s[0].store(0, 0, indexer.Parent{}, path[:length/2])
			s[1].store(0, 0, indexer.Parent{}, path[:length/2])
		},
		"a lower tier": func(s *[2]sender) {
			for i := range s {
				s[i].begin().Claim(indexer.Disk, indexer.MakeRange(0, 3, 9))
				s[i].l.Apply(s[i].b.Frame())
			}
			for i := range s {
				s[i].begin().Drop(indexer.Disk, indexer.MakeRange(0, 3, 9))
				s[i].l.Apply(s[i].b.Frame())
			}
		},
	} {
		cost := func(holders int) uint64 {
			l, s := build(holders)
			return stepsOf(l, func() { change(&s) })
		}
		if few, many := cost(400), cost(8000); many > few+length {
			t.Errorf("%s: %d steps among 400 slots, %d among 8,000", name, few, many)
		} else {
			t.Logf("%s: %d steps among 400 slots, %d among 8,000", name, few, many)
		}
	}
}

// TestCostOfATrim checks that trimming the end that one slot holds does not visit the holders of a shorter prefix.
func TestCostOfATrim(t *testing.T) {
	const shared, kept, length = 20, 50, 100
	path := sequence(1, length)
	cost := func(holders int) uint64 {
		l := openTest(t, LaneConfig{})
		s := sender{l: l}
		s.store(0, 0, indexer.Parent{}, path[:kept])
		for i := range holders {
			(&sender{l: l, slot: indexer.Slot(1 + i)}).store(0, 0, indexer.Parent{}, path[:shared])
		}
		return stepsOf(l, func() {
			s.store(0, kept, indexer.Parent{}, path[kept:])
			s.drop(0, kept, length-kept)
			l.reclaim(reclaimBudget) // lets the chain grow again
		})
	}
	if few, many := cost(400), cost(8000); many > few+length {
		t.Errorf("%d steps among 400 slots, %d among 8,000", few, many)
	}
}

// TestCostOfAClear checks that the cost of a clear depends on the slot's blocks and not on the size of the tree.
func TestCostOfAClear(t *testing.T) {
	cost := func(others int) uint64 {
		l := openTest(t, LaneConfig{})
		for i := range others {
			s := sender{l: l, slot: indexer.Slot(1 + i%50)}
			s.store(indexer.Run(i/50), 0, indexer.Parent{}, append(sequence(uint64(i%100), 10), sequence(uint64(1000+i), 10)...))
		}
		s := sender{l: l}
		return stepsOf(l, func() {
			for i := range 50 {
				s.store(indexer.Run(i), 0, indexer.Parent{}, append(sequence(uint64(i), 10), sequence(uint64(1_000_000+i), 10)...))
			}
			s.clear()
		})
	}
	if few, many := cost(100), cost(50_000); many > 2*few {
		t.Errorf("%d steps in a tree of 100 paths, %d in one of 50,000", few, many)
	}
}

// TestCostOfEvictionFromTheEnd checks that evicting a long path block by block, from its end, takes a bounded
// number of steps per block. The remaining blocks must not be scanned or copied each time.
func TestCostOfEvictionFromTheEnd(t *testing.T) {
	for name, others := range map[string]int{"alone": 0, "below what few hold": 5, "below what many hold": 300} {
		cost := func(n int) uint64 {
			l := openTest(t, LaneConfig{})
			path := sequence(1, n)
			s := sender{l: l}
			s.store(0, 0, indexer.Parent{}, path)
			for i := range others {
				(&sender{l: l, slot: indexer.Slot(1 + i)}).store(0, 0, indexer.Parent{}, path[:n/4])
			}
			before := l.steps
			for i := n - 1; i >= 0; i-- {
				s.drop(0, i, 1)
			}
			return l.steps - before
		}
		if short, long := cost(1000), cost(4000); long > 6*short || short > 1000*30 {
			t.Errorf("%s: %d steps for 1,000 blocks, %d for 4,000", name, short, long)
		}
	}
}

// TestCostOfALeaf checks that a chain without children needs no memory for children, and that the cost of
// freeing it does not grow with the number of siblings or readers.
func TestCostOfALeaf(t *testing.T) {
	const leaves = 1000
	cost := func(siblings, readers int) (steps, bytes uint64) {
		l := openTest(t, LaneConfig{})
		trunk := sequence(1, 20)
		parent := indexer.Parent{Kind: indexer.ParentName, Pos: 19}
		s, other := sender{l: l}, sender{l: l, slot: 1}
		s.store(0, 0, indexer.Parent{}, trunk)
		other.store(0, 0, indexer.Parent{}, trunk)
		for i := range siblings {
			other.store(indexer.Run(1+i), 0, parent, sequence(uint64(100_000+i), 4))
		}
		var out indexer.Sets
		for range readers {
			r := l.NewReader()
			defer r.Close()
			r.MatchSets(indexer.Query{Locals: trunk}, 0, &out)
		}
		total := func() (n uint64) {
			for p, b := range l.arena.live {
				if p := purpose(p); p != forRuns && p != forLimbo && p != forHistory && p != forChildren {
					n += b
				}
			}
			return n
		}
		before := total()
		for i := range leaves {
			s.store(indexer.Run(1+i), 0, parent, sequence(uint64(1000+i), 4))
		}
		bytes = total() - before
		before = l.steps
		for i := range leaves {
			s.drop(indexer.Run(1+i), 0, 4)
		}
		return l.steps - before, bytes
	}
	few, bytes := cost(10, 1)
	many, _ := cost(20_000, 1)
	read, _ := cost(10, 200)
	if most := uint64(leaves * (64 + sideBytes + 4*16)); bytes > most {
		t.Errorf("%d leaves take %d bytes, want their headers and blocks: %d", leaves, bytes, most)
	}
	if many > few+leaves {
		t.Errorf("%d steps beside 10 siblings, %d beside 20,000", few, many)
	}
	// The pins are scanned once per reclaimTicks operations, not once per freed chain.
	if scans := uint64(leaves/reclaimTicks + 1); read > few+scans*200 {
		t.Errorf("%d steps with 1 reader, %d with 200", few, read)
	}
	t.Logf("%d steps, %d with siblings, %d with readers", few, many, read)
}

// TestCostOfChildTableResize checks that no frame pays for resizing the whole child table.
func TestCostOfChildTableResize(t *testing.T) {
	const chains = 100_000
	l := openTest(t, LaneConfig{OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	s := sender{l: l}
	most := uint64(0)
	change := func(f func(i int)) {
		for i := range chains {
			before := l.steps
			f(i)
			most = max(most, l.steps-before)
		}
	}
	change(func(i int) { s.store(indexer.Run(i), 0, indexer.Parent{}, sequence(uint64(i), 1)) })
	change(func(i int) { s.drop(indexer.Run(i), 0, 1) })
	if most > chains/100 {
		t.Errorf("a frame with one chain took %d steps in a lane of %d", most, chains)
	}
}
