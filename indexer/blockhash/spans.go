package blockhash

// Span is a multimodal item of a prompt: its placeholder tokens and its ItemHash.
type Span struct {
	Offset, Length int
	Hash           uint64
}

// WithSpans returns c with an item in every block whose window overlaps a span. The spans
// must be ordered by offset and must not overlap.
func (c Content) WithSpans(spans []Span) Content {
	c.Multimodal = nil
	for block, n := 0, c.Len(); block < n && len(spans) > 0; block++ {
		start := block * c.BlockSize
		for len(spans) > 0 && spans[0].Offset+spans[0].Length <= start {
			spans = spans[1:]
		}
		for _, s := range spans {
			if s.Offset >= start+c.Window {
				break
			}
			c.Multimodal = append(c.Multimodal, Item{Block: block, Hash: s.Hash})
		}
	}
	return c
}
