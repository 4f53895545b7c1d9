package event

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
)

// decodedTokens is a list of token ids, and the offsets of its encoding in the payload.
type decodedTokens struct {
	tokens   []uint32
	pairs    bool
	from, to int
}

// tokenList reads token ids, flat or in pairs. vLLM repeats a store's tokens for each cache group, so a list with the
// same bytes as the previous one shares its result.
func (d *Decoder) tokenList(b []byte, i int) (tokens []uint32, pairs bool, next int, err error) {
	last := &d.lastTokens
	if last.tokens != nil && bytes.HasPrefix(b[i:], b[last.from:last.to]) {
		return last.tokens, last.pairs, i + last.to - last.from, nil
	}
	tokens, pairs, next, err = d.newTokenList(b, i)
	if tokens != nil {
		*last = decodedTokens{tokens: tokens, pairs: pairs, from: i, to: next}
	}
	return tokens, pairs, next, err
}

// newTokenList reads a list into the arena.
func (d *Decoder) newTokenList(b []byte, i int) (tokens []uint32, pairs bool, next int, err error) {
	n, next, ok := arrayHeader(b, i)
	if !ok {
		return nil, false, i, errShape
	}
	i = next
	if n == 0 {
		return nil, false, i, nil
	}
	if _, _, ok := arrayHeader(b, i); ok {
		pairs = true
		n++
	}
	dst, ok := d.tokens.reserve(n)
	if !ok {
		return nil, false, i, fmt.Errorf("%w: more than %d tokens", ErrTooLarge, d.cfg.MaxTokens)
	}
	if pairs {
		i, ok = decodePairs(dst, b, i)
	} else {
		i, ok = decodeTokens(dst, b, i)
	}
	if !ok {
		return nil, false, i, errShape
	}
	d.tokens.commit(n)
	return dst, pairs, i, nil
}

// tokenStretch is the number of tokens after which the decoding strategy is chosen again.
const tokenStretch = 64

// kernelTokens is the most tokens in one step of tokenKernel.
const kernelTokens = 32

// decodeTokens decodes len(dst) tokens, starting at offset i.
func decodeTokens(dst []uint32, b []byte, i int) (next int, ok bool) {
	for useKernel && len(dst) >= kernelTokens {
		n, at := tokenKernel(dst, b, i)
		end := min(n+tokenStretch, len(dst)) // decode past the token that stopped the kernel
		if i, ok = branchlessTokens(dst[n:end], b, at); !ok {
			return i, false
		}
		dst = dst[end:]
	}
	return portableTokens(dst, b, i)
}

// portableTokens is decodeTokens without the vector kernel.
//
// Each token's offset depends on the width of the previous token. branchingTokens lets the branch predictor
// guess the width. That is fastest when nearly all widths are equal (1.2-1.5 ns per token) and slowest
// otherwise (3-5 ns). branchlessTokens computes the next offset and always takes 2.6 ns. Text has mixed
// widths: mostly three bytes, with one or five for about every fourth token. A stretch is therefore decoded
// without branches unless the previous one appeared to have a uniform width. Long lists of mixed widths go to
// speculateTokens.
func portableTokens(dst []uint32, b []byte, i int) (next int, ok bool) {
	uniform := false
	for len(dst) > tokenStretch {
		from := i
		if uniform {
			i, ok = branchingTokens(dst[:tokenStretch], b, i)
		} else {
			i, ok = branchlessTokens(dst[:tokenStretch], b, i)
		}
		if !ok {
			return i, false
		}
		uniform = (i-from)%tokenStretch == 0
		dst = dst[tokenStretch:]
		for span := (i - from) * (chainTokens / tokenStretch); !uniform; {
			n, next := speculateTokens(dst, b, i, span)
			if n == 0 {
				break
			}
			dst, i, span = dst[n:], next, (next-i)*chainTokens/n
		}
	}
	if uniform {
		return branchingTokens(dst, b, i)
	}
	return branchlessTokens(dst, b, i)
}

// width describes how to extract an unsigned integer from the eight big-endian bytes that start at its type
// byte.
type width struct {
	mask  uint32
	shift uint8
	other bool // not a fixint, u8, u16 or u32; needs the slow path
}

var widths = func() (t [256]width) {
	for c := range t {
		switch {
		case c < 0x80:
			t[c] = width{mask: 0x7f, shift: 56}
		case c == tagU8:
			t[c] = width{mask: math.MaxUint8, shift: 48}
		case c == tagU16:
			t[c] = width{mask: math.MaxUint16, shift: 40}
		case c == tagU32:
			t[c] = width{mask: math.MaxUint32, shift: 24}
		default:
			t[c] = width{other: true}
		}
	}
	return t
}()

// branchlessTokens decodes tokens without branching on their widths.
func branchlessTokens(dst []uint32, b []byte, i int) (next int, ok bool) {
	for k := range dst {
		if uint(i)+8 > uint(len(b)) {
			return branchingTokens(dst[k:], b, i)
		}
		c := b[i]
		w := &widths[c]
		if w.other {
			return branchingTokens(dst[k:], b, i)
		}
		dst[k] = uint32(binary.BigEndian.Uint64(b[i:i+8])>>(w.shift&63)) & w.mask
		// The size is 1 for a fixint, and 2, 3 or 5 for u8, u16 or u32 (0xcc, 0xcd, 0xce). Arithmetic has a
		// lower latency than a table lookup, and this dependency chain limits the loop's speed.
		i += 1 + int(c>>7)<<(c&3)
	}
	return i, true
}

// branchingTokens decodes tokens with a branch on each width.
func branchingTokens(dst []uint32, b []byte, i int) (next int, ok bool) {
	for k := range dst {
		if i >= len(b) {
			return i, false
		}
		p := b[i:]
		switch c := p[0]; {
		case c < 0x80:
			dst[k] = uint32(c)
			i++
		case c == tagU16 && len(p) >= 3:
			dst[k] = uint32(binary.BigEndian.Uint16(p[1:3]))
			i += 3
		case c == tagU32 && len(p) >= 5:
			dst[k] = binary.BigEndian.Uint32(p[1:5])
			i += 5
		default:
			if dst[k], i, ok = readToken(b, i); !ok {
				return i, false
			}
		}
	}
	return i, true
}

func readToken(b []byte, i int) (uint32, int, bool) {
	v, neg, next, ok := readInt(b, i)
	if !ok || neg {
		return 0, i, false
	}
	if v > math.MaxUint32 {
		return foldToken(v), next, true
	}
	return uint32(v), next, true
}

// foldToken narrows one of the 64-bit values with which SGLang fills an image's positions. The result is beyond
// every vocabulary, so the image matches no text, and different images keep different paths.
func foldToken(v uint64) uint32 { return uint32(v^v>>32) | 1<<31 }

// decodePairs folds len(dst)-1 pairs (t0,t1)(t1,t2).. to t0 t1 t2 ... It fails if a pair does not start with
// the second token of the previous pair.
func decodePairs(dst []uint32, b []byte, i int) (next int, ok bool) {
	var first, second uint32
	for k := range len(dst) - 1 {
		n, body, isArray := arrayHeader(b, i)
		if !isArray || n != 2 {
			return i, false
		}
		if first, i, ok = readToken(b, body); !ok {
			return i, false
		}
		if k > 0 && first != second {
			return i, false
		}
		if second, i, ok = readToken(b, i); !ok {
			return i, false
		}
		dst[k] = first
	}
	dst[len(dst)-1] = second
	return i, true
}
