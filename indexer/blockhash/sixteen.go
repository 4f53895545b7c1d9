package blockhash

import (
	"encoding/binary"
	"math/bits"
)

// hashSixteens sets each element of dst to the XXH3 of 16 tokens, vLLM's default block size. It inlines the
// algorithm's 64-byte case, which avoids the library's dispatch on the length for every block.
func hashSixteens(dst []uint64, tokens []uint32, seed uint64) {
	const length, prime, mixer = 64, 0x9e3779b185ebca87, 0x165667919e3779f9
	key := [8]uint64{ // the start of XXH3's secret
		0xbe4ba423396cfeb8 + seed, 0x1cad21f72c81017c - seed, 0xdb979083e96dd4de + seed, 0x1f67b3b7a4a44072 - seed,
		0x78e5c0cc4ee679cb + seed, 0x2172ffcc7dd05a82 - seed, 0x8e2443f7744608b8 + seed, 0x4c263a81e69035e0 - seed,
	}
	text := tokenBytes(tokens)
	for i := range dst {
		b := (*[length]byte)(text[i*length:])
		h := length*prime%(1<<64) + foldProduct(b[0:], key[0], key[1]) + foldProduct(b[48:], key[2], key[3]) +
			foldProduct(b[16:], key[4], key[5]) + foldProduct(b[32:], key[6], key[7])
		h = (h ^ h>>37) * mixer
		dst[i] = h ^ h>>32
	}
}

func foldProduct(b []byte, first, second uint64) uint64 {
	hi, lo := bits.Mul64(binary.LittleEndian.Uint64(b)^first, binary.LittleEndian.Uint64(b[8:])^second)
	return hi ^ lo
}
