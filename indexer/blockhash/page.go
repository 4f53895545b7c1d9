package blockhash

import "math/bits"

// hashPages sets each element of dst to the XXH3 of one token. It inlines the algorithm's four-byte case and
// computes the seed's part once. A library call per token would take a sixth of ingest time at page size 1.
func hashPages(dst []uint64, tokens []uint32, seed uint64) {
	const secret, prime, length = 0x1cad21f72c81017c ^ 0xdb979083e96dd4de, 0x9fb21c651e98df25, 4
	key := secret - (seed ^ uint64(bits.ReverseBytes32(uint32(seed)))<<32)
	for i, token := range tokens[:len(dst)] {
		h := (uint64(token)<<32 | uint64(token)) ^ key
		h = (h ^ bits.RotateLeft64(h, 49) ^ bits.RotateLeft64(h, 24)) * prime
		h = (h ^ (h>>35 + length)) * prime
		dst[i] = h ^ h>>28
	}
}
