package scoring

import (
	"encoding/base64"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
	"github.com/kvcluster/kvcluster/router/internal/sketch"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Block hashes hide a rewritten history from the index, so a query that may count in its statistics also carries a
// sketch of the prompt (api.SketchHeader).

const (
	// sketchedPerSecond bounds the bytes of text, or the tokens, that a router sketches. That takes about 4 ms of CPU.
	sketchedPerSecond = 1 << 23
	// sketchOverhead is the fixed cost of a sketch, in the same unit.
	sketchOverhead = 2048
)

// addSketch sets q.Sketch, unless the router has sketched too much of late.
//
// A chat is sketched by its text, because its later turns are not tokenized. Text cannot show images, or what an
// engine truncates, so such a chat is sketched by its tokens, as a plain prompt is.
func (c *conversation) addSketch(q *client.Query) {
	if len(c.history.Marks) == 0 || c.Media || c.Needs.Has(request.Truncates) {
		q.Sketch = c.sketchTokens(q)
		return
	}
	if c.textSketch == "" { // a turn's second query has the same text
		c.textSketch = c.sketchText()
	}
	q.Sketch = c.textSketch
}

// sketchText covers the messages after the conversation's latest known turn.
func (c *conversation) sketchText() string {
	if !c.affordsSketch(c.history.Last().Bytes - c.known.bytes) {
		return ""
	}
	kind := sketch.Text
	if c.known.bytes > 0 && !c.known.unseen {
		kind = sketch.NextTurn
	}
	return headerOf(c.history.Texts.Sketch(kind, c.known.bytes, c.namespace()))
}

// sketchTokens needs the prompt's block hashes, and leaves them in q for the client.
func (c *conversation) sketchTokens(q *client.Query) string {
	size := c.Model.BlockSize
	if size <= 0 || len(q.Tokens) < size || !c.affordsSketch(len(q.Tokens)) {
		return ""
	}
	if q.Hashed.Size != size {
		q.Hashed = client.Blocks{Size: size, Hashes: prompthash.Blocks(*q, size)}
	}
	prompt := sketch.TokenPrompt{Tokens: q.Tokens, Hashes: q.Hashed.Hashes, BlockSize: size, Seed: blockhash.NamespaceSeed(q.Lora, q.Salt)}
	return headerOf(prompt.Sketch(0, 0))
}

func (s *Scorer) affordsSketch(length int) bool {
	return s.sketches.AllowN(time.Now(), sketchOverhead+length)
}

func headerOf(s sketch.Sketch) string { return base64.RawStdEncoding.EncodeToString(s.Encode()) }
