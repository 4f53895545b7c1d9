// Package keyspace maps a prompt to its partition. It is apart from package shard, so that the Go client can use it
// without linking another module.
package keyspace

// Partition returns the partition of a chain, from its group and its first local hash.
func Partition(partitions, group uint32, first uint64) uint32 {
	h := Mix(first ^ Mix(uint64(group)))
	// Multiply-high maps the hash evenly to any number of partitions.
	return uint32((h >> 32) * uint64(partitions) >> 32)
}

// Mix is the finaliser of splitmix64: a bijection that spreads every input bit.
func Mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
