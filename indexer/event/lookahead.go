package event

// maxLookahead is far beyond the look-ahead of any speculative decoder.
const maxLookahead = 64

// lookahead appends the last block's look-ahead tokens to ev.Tokens. Those of earlier
// blocks are then in ev.Tokens too. The bytes from i on are a well-formed list.
func (d *Decoder) lookahead(b []byte, i int, ev *Event) bool {
	blocks, i, _ := arrayHeader(b, i)
	if blocks != len(ev.Hashes) || ev.Bigram {
		return false
	}
	i, _ = skipValues(b, i, blocks-1)
	n, i, ok := arrayHeader(b, i)
	if !ok || n > maxLookahead {
		return false
	}
	tokens, ok := d.tokens.reserve(len(ev.Tokens) + n)
	if !ok {
		return false
	}
	if _, ok = decodeTokens(tokens[copy(tokens, ev.Tokens):], b, i); !ok {
		return false
	}
	d.tokens.commit(len(tokens))
	ev.Tokens, ev.Lookahead = tokens, uint32(n)
	return true
}
