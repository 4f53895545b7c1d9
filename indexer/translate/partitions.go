package translate

import "github.com/kvcluster/kvcluster/indexer"

// partTable holds the partitions that the slot has used, and tracks which have a frame in the open batch.
type partTable struct {
	list   []partRecord                   // in order of first use
	byID   map[indexer.PartitionID]uint32 // index in list
	active []uint32                       // indexes of the partitions with a frame; active[i] uses Scratch.builders[i]
}

// maxParts limits the partitions of one slot, because a runRecord stores the index in 16 bits.
const maxParts = 1 << 16

// partRecord is the slot's state in one partition.
type partRecord struct {
	id    indexer.PartitionID
	runs  uint32 // number of live runs
	wires uint32 // lowest run number that has never been used
	free  uint32 // head of the list of reusable run records; 0 = empty
	frame uint32 // 1 + index of the builder in the open batch; 0 = no frame
}

// index returns the partition's index in list, and adds the partition if it is new.
func (p *partTable) index(id indexer.PartitionID) uint32 {
	if i, ok := p.byID[id]; ok {
		return i
	}
	if p.byID == nil {
		p.byID = map[indexer.PartitionID]uint32{}
	}
	i := uint32(len(p.list))
	if i == maxParts {
		panic("translate: a slot spreads over more than 65,536 partitions")
	}
	p.byID[id] = i
	p.list = append(p.list, partRecord{id: id})
	return i
}

// closeBatch forgets the frames of the batch that has ended.
func (p *partTable) closeBatch() {
	for _, a := range p.active {
		p.list[a].frame = 0
	}
	p.active = p.active[:0]
}

// builder returns the builder of a partition's frame in the open batch, and starts the frame if needed.
func (t *Translator) builder(part uint32) *indexer.FrameBuilder {
	p := &t.parts
	s := t.scratch
	if p.list[part].frame == 0 {
		if len(p.active) == len(s.builders) {
			s.builders = append(s.builders, new(indexer.FrameBuilder))
		}
		p.active = append(p.active, part)
		p.list[part].frame = uint32(len(p.active))
		seq := t.seq
		if t.heir != nil { // never move a replica's applied position backwards
			seq = max(seq, t.heir.cursor(p.list[part].id))
		}
		s.builders[len(p.active)-1].Reset(indexer.Header{
			Group:           t.cfg.Group,
			Partition:       p.list[part].id,
			Slot:            t.cfg.Slot,
			Incarnation:     t.cfg.Incarnation,
			AssignmentEpoch: t.cfg.AssignmentEpoch,
			Sequence:        seq,
		})
	}
	return s.builders[p.list[part].frame-1]
}

func (p *partTable) bytes() uint64 {
	return uint64(cap(p.list))*20 + uint64(len(p.byID))*16 + uint64(cap(p.active))*4
}
