package shard

import (
	"fmt"

	"github.com/buraksezer/consistent"
	"github.com/zeebo/xxh3"
)

// More virtual nodes make the ring's shares more even, so the balancer overrules it less often.
// They also make the ring slower to build.
const (
	ringLoad         = 1.1
	ringVirtualNodes = 50
)

// ring is the consistent hash ring of the members. It is built on first use, because a balanced
// placement needs none.
type ring struct {
	partitions uint32
	members    []Member
	owners     []int
	err        error
}

// owner returns the index of a partition's preferred member, or -1.
func (r *ring) owner(part int) int {
	if r.owners == nil && r.err == nil {
		r.owners, r.err = ringOwners(r.partitions, r.members)
	}
	if r.err != nil {
		return -1
	}
	return r.owners[part]
}

// ringOwners gives every partition a preferred member with bounded load, as an index of
// members; -1 if there are more members than the ring has room for. It wraps
// buraksezer/consistent against what was found there:
//
//   - virtual node keys are name plus decimal index without a separator, so names
//     that end in digits collide: ring names end in '#';
//   - a full ring panics under its lock after the member was added: a fresh ring is
//     built each time from sorted members, sizes are checked before, and a panic
//     that comes all the same becomes an error;
//   - each member that is added sorts all virtual nodes again, which takes seconds when
//     heavy members enter several times: each enters once, and the caller sees to weights;
//   - its replica choice gives every partition of one member the same backup: only
//     the first owner is taken from it.
func ringOwners(partitions uint32, members []Member) (owners []int, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("place %d partitions on %d members: %v", partitions, len(members), r)
		}
	}()
	owners = make([]int, partitions)
	if len(members) > int(partitions) {
		for p := range owners {
			owners[p] = -1
		}
		return owners, nil
	}
	names := make([]consistent.Member, len(members))
	index := make(map[string]int, len(members))
	for i, m := range members {
		n := ringName(m.Name + "#")
		names[i], index[string(n)] = n, i
	}
	c := consistent.New(names, consistent.Config{
		Hasher: ringHasher{}, PartitionCount: int(partitions), ReplicationFactor: ringVirtualNodes, Load: ringLoad,
	})
	for p := range owners {
		owners[p] = index[c.GetPartitionOwner(p).String()]
	}
	return owners, nil
}

type ringName string

func (n ringName) String() string { return string(n) }

type ringHasher struct{}

func (ringHasher) Sum64(b []byte) uint64 { return xxh3.Hash(b) }
