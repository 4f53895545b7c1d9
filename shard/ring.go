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
	members    []Member // sorted by name
	owners     []int    // member index by partition; nil until first use
	err        error    // the error from building the ring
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

// ringOwners returns each partition's preferred member, as an index into members, by consistent hashing with
// bounded loads. All entries are -1 if there are more members than partitions. It works around these
// limitations of buraksezer/consistent:
//
//   - A virtual node's key is the name plus a decimal index without a separator, so names that end in digits
//     collide. Ring names therefore end in '#'.
//   - A full ring panics while holding its lock, after the member was added. This function builds a new ring
//     from the sorted members each time, checks the sizes first, and converts any panic into an error.
//   - Adding a member re-sorts all virtual nodes, which takes seconds if heavy members are added several times.
//     Each member is added once, and the caller handles weights.
//   - The library gives all partitions of a member the same backup, so only its first owner is used.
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
