package misses

import (
	"encoding/base64"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvcluster/kvcluster/router/internal/sketch"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// replyTokens is how many held tokens a node sketches too. An engine caches its reply, so no query ever misses
	// that text, but a rewritten history repeats it. The rest of a longer reply is inferred (comparison.markSpan).
	replyTokens = 512

	// sketchedPerNode bounds the tokens that a node's models sketch in a second, to about 6 ms of CPU with the
	// keeper's work. A router's sketch counts as the tokens that have as many anchors. Further queries have only
	// their block hashes as evidence.
	sketchedPerNode = 1 << 21
	// tokensPerSketch is the fixed cost of a sketch, and tokensPerCharacter that of api.SketchHeader.
	tokensPerSketch, tokensPerCharacter = 512, 4
)

// sketched is a query's sketch on its way to the keeper. Its lengths are in tokens.
type sketched struct {
	Sketch []byte `msgpack:"s"`
	Millis uint32 `msgpack:"at"` // since its batch began
	Tokens uint32 `msgpack:"n"`
	Held   uint32 `msgpack:"h"`
	Missed uint32 `msgpack:"m"` // its part of totals.Missed
}

func newSketchBudget() *rate.Limiter { return rate.NewLimiter(sketchedPerNode, sketchedPerNode) }

// encodedSketch returns the router's sketch, or else one of the tokens. It returns nil if the query has neither, or
// if the budget is spent.
func (q *Query) encodedSketch(budget *rate.Limiter) []byte {
	affords := func(tokens int) bool { return budget.AllowN(time.Now(), tokensPerSketch+tokens) }
	if q.Sketch != "" {
		if len(q.Sketch) > base64.RawStdEncoding.EncodedLen(sketch.MaxBytes) || !affords(tokensPerCharacter*len(q.Sketch)) {
			return nil
		}
		encoded, err := base64.RawStdEncoding.DecodeString(q.Sketch)
		if err != nil {
			return nil
		}
		return encoded
	}
	size := int(q.Group.BlockSize)
	held := int(q.matched()) * size
	from := max(held-replyTokens, 0)
	if len(q.Tokens) < size || !affords(len(q.Tokens)-from+len(q.Hashes)) {
		return nil
	}
	prompt := sketch.TokenPrompt{Tokens: q.Tokens, Hashes: q.Hashes, BlockSize: size, Seed: q.Seed}
	drawn := prompt.Sketch(from, held)
	return drawn.Encode()
}

// addSketchLocked adds the sketch of a query that has the given totals.
func (o *observer) addSketchLocked(encoded []byte, q *Query, sum *totals) {
	o.current.Totals.Sketched += sum.Missed
	o.current.Sketches = append(o.current.Sketches, sketched{
		Sketch: encoded,
		Millis: uint32(time.Since(o.began).Milliseconds()),
		Tokens: uint32(sum.tokens()),
		Held:   q.matched() * q.Group.BlockSize,
		Missed: uint32(sum.Missed),
	})
}

type waitingSketch struct {
	*sketched
	model catalog.GroupKey
	at    time.Time
}

// sketchReader compares the sketches of all models that a node keeps. It belongs to the goroutine of Meter.Run.
type sketchReader struct {
	waiting []waitingSketch
	anchors *anchorTable // nil until the first sketch
	sketch  sketch.Sketch
	places  []place
}

func (r *sketchReader) accept(b *batch) {
	for i := range b.Sketches {
		s := &b.Sketches[i]
		age := time.Duration(b.Millis-min(s.Millis, b.Millis)) * time.Millisecond
		r.waiting = append(r.waiting, waitingSketch{s, b.key(), b.ended.Add(-age)})
	}
}

// classify passes the sketches that have settled through the table, and adds what they show to their models' windows.
// It is called once in each batchEvery.
func (r *sketchReader) classify(models map[catalog.GroupKey]*model, now time.Time) {
	if r.anchors == nil {
		if len(r.waiting) == 0 {
			return
		}
		r.anchors = newAnchorTable(now.Add(-time.Minute))
	}
	r.anchors.relax()
	slices.SortStableFunc(r.waiting, func(a, b waitingSketch) int { return a.at.Compare(b.at) })
	done := 0
	for ; done < len(r.waiting) && now.Sub(r.waiting[done].at) >= settle; done++ {
		if w := &r.waiting[done]; models[w.model] != nil {
			r.read(w, models[w.model])
		}
	}
	r.waiting = slices.Clone(r.waiting[done:])
}

func (r *sketchReader) read(w *waitingSketch, m *model) {
	t := &m.current().tally
	t.changes.missed += float64(w.Missed)
	if r.sketch.Decode(w.Sketch) != nil { // as from a router of a later release
		return
	}
	var repeats []repeat
	r.places, repeats = r.anchors.visit(r.places[:0], seedOf(w.model), &r.sketch, w.at)
	if w.Missed == 0 {
		return
	}
	c := comparison{sketched: w.sketched, sketch: &r.sketch, places: r.places, repeats: repeats, blockSize: m.blockSize}
	found := c.compare(r.anchors.limit())
	t.changes.add(&found)
	if changed := found.changed(); changed > 0 {
		t.divergesAt.add(float64(w.Held/m.blockSize), changed/float64(m.blockSize))
	}
}
