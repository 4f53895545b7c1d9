package catalog

import (
	"cmp"
	"slices"
)

// Image is the whole catalog as plain data, for snapshots of the log.
type Image struct {
	Index     uint64        `msgpack:"Index"`
	NextGroup uint32        `msgpack:"NextGroup"`
	Groups    []GroupImage  `msgpack:"Groups"`  // ordered by ID
	Workers   []WorkerImage `msgpack:"Workers"` // ordered by name
}

// GroupImage is one group of an Image.
type GroupImage struct {
	ID        uint32      `msgpack:"ID"`
	Key       GroupKey    `msgpack:"Key"`
	BlockSize uint32      `msgpack:"BlockSize"`
	Bigram    bool        `msgpack:"Bigram,omitempty"`
	Traits    Traits      `msgpack:"Traits,omitempty"`
	Slots     []SlotImage `msgpack:"Slots"`
}

// SlotImage is one slot of an Image; State 0 = free, 1 = live, 2 = retired.
type SlotImage struct {
	Holder Holder `msgpack:"Holder"`
	State  uint8  `msgpack:"State"`
}

// WorkerImage is one worker of an Image.
type WorkerImage struct {
	Worker   string        `msgpack:"Instance"`
	Group    GroupKey      `msgpack:"Group"`
	Ranks    []Rank        `msgpack:"Ranks"` // ordered by number
	Sources  []SourceImage `msgpack:"Sources"`
	Drainers Drainers      `msgpack:"Drainers,omitempty"`
	Period   DrainPeriod   `msgpack:"Period,omitempty"`
}

// SourceImage is one source of an Image.
type SourceImage struct {
	Endpoint string `msgpack:"Endpoint"`
	Topic    string `msgpack:"Topic"`
	ID       uint64 `msgpack:"ID"`
}

// Image returns a copy of the state.
func (c *Catalog) Image() Image {
	im := Image{Index: c.index, NextGroup: c.nextGroup}
	for k, g := range c.groups {
		gi := GroupImage{ID: g.id, Key: k, BlockSize: g.blockSize, Bigram: g.bigram, Traits: g.traits, Slots: make([]SlotImage, len(g.slots))}
		for i, s := range g.slots {
			gi.Slots[i] = SlotImage{Holder: s.holder, State: uint8(s.state)}
		}
		im.Groups = append(im.Groups, gi)
	}
	for _, w := range c.workers {
		wi := WorkerImage{Worker: w.worker, Group: w.group.key, Drainers: w.drainers, Period: w.period}
		for _, r := range w.sorted() {
			wi.Ranks = append(wi.Ranks, *r)
		}
		for k, id := range w.sources {
			wi.Sources = append(wi.Sources, SourceImage{k.endpoint, k.topic, id})
		}
		slices.SortFunc(wi.Sources, func(a, b SourceImage) int { return cmp.Compare(a.ID, b.ID) })
		im.Workers = append(im.Workers, wi)
	}
	slices.SortFunc(im.Groups, func(a, b GroupImage) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(im.Workers, func(a, b WorkerImage) int { return cmp.Compare(a.Worker, b.Worker) })
	return im
}

// FromImage returns a catalog in the state of an Image made by this package.
func FromImage(im Image) *Catalog {
	c := New()
	c.index, c.nextGroup = im.Index, im.NextGroup
	for _, gi := range im.Groups {
		g := &group{id: gi.ID, key: gi.Key, blockSize: gi.BlockSize, bigram: gi.Bigram, traits: gi.Traits, slots: make([]slot, len(gi.Slots))}
		for i, s := range gi.Slots {
			g.slots[i] = slot{holder: s.Holder, state: slotState(s.State)}
			if g.slots[i].state == slotRetired {
				g.retired++
			}
		}
		c.groups[gi.Key] = g
	}
	for _, wi := range im.Workers {
		g := c.groups[wi.Group]
		g.workers++
		w := &worker{worker: wi.Worker, group: g, ranks: map[uint32]*Rank{}, sources: map[sourceKey]uint64{}, drainers: wi.Drainers, period: wi.Period}
		for _, r := range wi.Ranks {
			w.ranks[r.Rank] = &r
		}
		c.ranks += len(w.ranks)
		for _, s := range wi.Sources {
			c.addSource(w, sourceKey{s.Endpoint, s.Topic}, s.ID)
		}
		c.workers[wi.Worker] = w
	}
	return c
}
