package enginehash

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"math"
	"math/bits"

	"github.com/zeebo/xxh3"
)

// ChunkAlgorithm is a pre_caching_hash_algorithm of LMCache in an engine's process. Each one hashes the Python
// tuple (hash of the previous chunk, tokens, ()). The hash of a chunk is the first 8 bytes of the digest.
type ChunkAlgorithm uint8

// The algorithms. The zero value is none of them.
const (
	ChunkBuiltin ChunkAlgorithm = 1 + iota // Python's hash, the default
	ChunkSHA256CBOR
	ChunkSHA256
	ChunkXXHashCBOR
	ChunkXXHash
)

// Chunk computes the hash that one LMCache chunk has below any parent. It is not safe for concurrent use.
type Chunk struct {
	algorithm ChunkAlgorithm
	tokens    uint64 // Python's hash of the tokens
	buf       []byte // maxChunkHead bytes for the encoding up to the parent, and then the rest of the encoding
}

// maxChunkHead is the length of a pickle up to the end of its first integer.
const maxChunkHead = len(pickleHead) + 11

const pickleEmptyTuple = ')'

// Reset selects the algorithm and the chunk, which must not be empty.
func (c *Chunk) Reset(algorithm ChunkAlgorithm, tokens []uint32) {
	c.algorithm = algorithm
	c.buf = append(c.buf[:0], make([]byte, maxChunkHead)...)
	switch algorithm {
	case ChunkBuiltin:
		c.tokens = tupleHash(tokens)
	case ChunkSHA256CBOR, ChunkXXHashCBOR:
		c.buf = appendHead(c.buf, cborArray, uint64(len(tokens)))
		for _, t := range tokens {
			c.buf = appendHead(c.buf, cborUint, uint64(t))
		}
		c.buf = append(c.buf, cborArray)
	default:
		c.buf = append(appendPickledTokens(c.buf, tokens), pickleEmptyTuple, pickleTuple1+2, pickleMemo, pickleStop)
	}
}

// Below returns the chunk's hash if it follows the chunk with the given hash.
func (c *Chunk) Below(parent uint64) uint64 {
	var space [maxChunkHead]byte
	var head []byte
	switch c.algorithm {
	case ChunkBuiltin:
		return tupleHash([]uint64{uint64(int64(parent) % intModulus), c.tokens, emptyTupleHash})
	case ChunkSHA256CBOR, ChunkXXHashCBOR:
		head = appendHead(append(space[:0], cborArray|3), cborUint, parent)
	default:
		head = appendPickledUint(append(space[:0], pickleHead...), parent)
		frame := len(head) - len(pickleHead) + len(c.buf) - maxChunkHead
		binary.LittleEndian.PutUint64(head[len(pickleHead)-8:], uint64(frame))
	}
	encoded := c.buf[maxChunkHead-len(head):]
	copy(encoded, head)
	if c.algorithm == ChunkXXHashCBOR || c.algorithm == ChunkXXHash {
		return xxh3.Hash128(encoded).Hi
	}
	digest := sha256.Sum256(encoded)
	return binary.BigEndian.Uint64(digest[:])
}

func appendPickledUint(b []byte, v uint64) []byte {
	switch {
	case v <= math.MaxUint8:
		return append(b, pickleUint8, byte(v))
	case v <= math.MaxUint16:
		return append(b, pickleUint16, byte(v), byte(v>>8))
	case v <= math.MaxInt32:
		return binary.LittleEndian.AppendUint32(append(b, pickleInt32), uint32(v))
	}
	size := bits.Len64(v)/8 + 1 // with a sign bit
	b = append(b, pickleLong, byte(size))
	for range size {
		b = append(b, byte(v))
		v >>= 8
	}
	return b
}

// The constants of CPython's hashes of tuples and integers on 64-bit machines, since version 3.8.
const (
	tuplePrime1    = 11400714785074694791
	tuplePrime2    = 14029467366897019727
	tuplePrime5    = 2870177450012600261
	tupleLengthKey = tuplePrime5 ^ 3527539
	tupleRotation  = 31
	emptyTupleHash = tuplePrime5 + tupleLengthKey
	intModulus     = 1<<61 - 1

	// The inverses of the first two primes modulo 2^64.
	tupleInverse1 = 0x887493432badb37
	tupleInverse2 = 0xba79078168d4baf
)

// tupleHash is Python's hash of a tuple whose items have these hashes.
func tupleHash[T uint32 | uint64](items []T) uint64 {
	h := uint64(tuplePrime5)
	for _, item := range items {
		h = bits.RotateLeft64(h+uint64(item)*tuplePrime2, tupleRotation) * tuplePrime1
	}
	return h + (uint64(len(items)) ^ tupleLengthKey)
}

// BuiltinParents yields the parents below which ChunkBuiltin gives these tokens this hash. Every step of Python's
// hash of a tuple can be undone, but its hash of an integer is a remainder, which up to five integers share.
func BuiltinParents(hash uint64, tokens []uint32) iter.Seq[uint64] {
	undo := func(h uint64) uint64 { return bits.RotateLeft64(h*tupleInverse1, -tupleRotation) }
	return func(yield func(uint64) bool) {
		h := hash - (3 ^ tupleLengthKey)
		for _, item := range [...]uint64{emptyTupleHash, tupleHash(tokens)} {
			h = undo(h) - item*tuplePrime2
		}
		remainder := int64((undo(h) - tuplePrime5) * tupleInverse2)
		if remainder%intModulus != remainder {
			return
		}
		negative := remainder < 0
		step := int64(intModulus)
		if negative {
			step = -step
		}
		// An overflow changes the sign.
		for parent := remainder; (parent < 0) == negative; parent += step {
			if !yield(uint64(parent)) {
				return
			}
		}
	}
}
