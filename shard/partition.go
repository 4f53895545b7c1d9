package shard

// DefaultPartitions is the number of partitions of a new cluster: 64 for each of four nodes. About 64 per node is
// the target; more would cost memory, about 32 bytes per (slot, partition) pair.
const DefaultPartitions = 256

// Layout defines how the key space is partitioned. It is fixed when a cluster is bootstrapped.
type Layout struct {
	Partitions uint32
}

// Partition returns the partition of a chain, from its group and its first local hash. It ignores slot: a hot
// partition is divided into stripes, which change its owners but not its number.
func (l Layout) Partition(group uint32, first uint64, slot uint32) uint32 {
	h := mix(first ^ mix(uint64(group)))
	// Multiply-high maps the hash evenly to any number of partitions.
	return uint32((h >> 32) * uint64(l.Partitions) >> 32)
}

// mix is the finaliser of splitmix64: a bijection that spreads every input bit.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
