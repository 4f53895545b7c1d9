package event

import "encoding/binary"

const (
	// chainTokens is how many tokens each of two chains decodes in one round.
	chainTokens = 256
	// syncTokens is how many tokens the second chain skips in order to align with a token boundary.
	syncTokens = 16
)

// tokenSizes maps a token's first byte to its encoded size, or to 1 if width.other is set.
var tokenSizes = func() (t [256]uint8) {
	for c, w := range widths {
		if t[c] = 1; !w.other {
			t[c] = 8 - w.shift/8
		}
	}
	return t
}()

// speculateTokens decodes up to 3*chainTokens tokens from i on and returns their number, or 0 if
// the serial decoders must take over. span estimates the bytes of chainTokens tokens.
//
// A serial decoder waits for each token's size before it can load the next. Here a second chain
// starts at a guessed offset and runs beside the first, which halves the time. Its tokens count
// only if the first chain arrives exactly at its start.
func speculateTokens(dst []uint32, b []byte, i, span int) (n, next int) {
	const widest = 5
	j := i + span
	if len(dst) < 3*chainTokens || j+widest*(syncTokens+chainTokens)+8 > len(b) {
		return 0, i
	}
	for range syncTokens {
		j += int(tokenSizes[b[j]])
	}
	var second [chainTokens]uint32
	start := j
	next, j = decodeChains((*[chainTokens]uint32)(dst), &second, b, i, j)
	if next < 0 {
		return 0, i
	}
	for n = chainTokens; next < start && n < 2*chainTokens; n++ {
		var ok bool
		if next, ok = branchlessTokens(dst[n:n+1], b, next); !ok {
			return 0, i
		}
	}
	if next != start {
		return n, next
	}
	return n + copy(dst[n:], second[:]), j
}

// decodeChains decodes from both offsets and returns where they end, or -1 at an unusual token.
func decodeChains(first, second *[chainTokens]uint32, b []byte, i, j int) (int, int) {
	for k := range chainTokens {
		x, y := b[i:i+8], b[j:j+8]
		v, w := &widths[x[0]], &widths[y[0]]
		if v.other || w.other {
			return -1, -1
		}
		i, j = i+int(tokenSizes[x[0]]), j+int(tokenSizes[y[0]])
		first[k] = uint32(binary.BigEndian.Uint64(x)>>(v.shift&63)) & v.mask
		second[k] = uint32(binary.BigEndian.Uint64(y)>>(w.shift&63)) & w.mask
	}
	return i, j
}
