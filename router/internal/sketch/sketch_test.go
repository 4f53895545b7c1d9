package sketch

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

func randomTokens(seed uint64, n int) []uint32 {
	random := rand.New(rand.NewPCG(seed, 1))
	tokens := make([]uint32, n)
	for i := range tokens {
		tokens[i] = random.Uint32N(100_000)
	}
	return tokens
}

func promptOf(tokens []uint32, blockSize int) *TokenPrompt {
	return &TokenPrompt{Tokens: tokens, Hashes: blockhash.AppendTokens(nil, tokens, blockSize, 0), BlockSize: blockSize}
}

func textsOf(values ...string) *Texts {
	var texts Texts
	for _, value := range values {
		texts.Add(value)
	}
	return &texts
}

// shared counts the anchors of a that b has too, and those that also have the same context there.
func shared(a, b Sketch) (anchors, contexts int) {
	for _, x := range a.Anchors {
		if i := slices.IndexFunc(b.Anchors, func(y Anchor) bool { return x.Hash == y.Hash }); i >= 0 {
			anchors++
			if x.Context == b.Anchors[i].Context {
				contexts++
			}
		}
	}
	return anchors, contexts
}

func TestAnchorsSurviveEveryShift(t *testing.T) {
	tokens := randomTokens(1, 2048)
	text := fmt.Sprint(tokens[:1000])
	for shift := 1; shift <= 33; shift++ {
		for name, pair := range map[string][2]Sketch{
			"tokens": {promptOf(tokens, 16).Sketch(0, 0), promptOf(slices.Concat(randomTokens(2, shift), tokens), 16).Sketch(0, 0)},
			"text":   {textsOf(text).Sketch(Text, 0, 0), textsOf(strings.Repeat("x", shift)+text).Sketch(Text, 0, 0)},
		} {
			all := len(pair[0].Anchors)
			if anchors, contexts := shared(pair[0], pair[1]); all < 15 || anchors < all-2 || contexts > 0 {
				t.Errorf("%s shifted by %d keep %d of %d anchors, and %d contexts", name, shift, anchors, all, contexts)
			}
		}
	}
}

// With large blocks, the end of a system prompt shares its block with each question.
func TestContextEndsAtItsAnchor(t *testing.T) {
	system := randomTokens(1, 1500)
	first := promptOf(slices.Concat(system, randomTokens(2, 600)), 1024).Sketch(0, 0)
	second := promptOf(slices.Concat(system, randomTokens(3, 600)), 1024).Sketch(1024, 1024)
	if anchors, contexts := shared(second, first); anchors < 3 || contexts != anchors {
		t.Errorf("%d of %d shared anchors have the same context", contexts, anchors)
	}

	opening, turn := fmt.Sprint(system), fmt.Sprint(randomTokens(2, 500))
	whole := textsOf(opening, "short", turn).Sketch(Text, 0, 0)
	rest := textsOf(opening, "short", turn).Sketch(NextTurn, len(opening), 0)
	if anchors, contexts := shared(rest, whole); anchors < 3 || contexts != anchors || int(rest.Anchors[0].Offset) < len(opening) {
		t.Errorf("%d of %d shared anchors of a text have the same context", contexts, anchors)
	}
	if _, contexts := shared(rest, textsOf(opening, "other", turn).Sketch(Text, 0, 0)); contexts > 0 {
		t.Errorf("%d contexts ignore a short text", contexts)
	}
}

func TestNamespacesShareNoAnchor(t *testing.T) {
	texts := textsOf(fmt.Sprint(randomTokens(1, 1000)))
	if anchors, _ := shared(texts.Sketch(Text, 0, 1), texts.Sketch(Text, 0, 2)); anchors > 0 {
		t.Errorf("%d anchors are shared", anchors)
	}
}

func TestSketchOfAnyPromptIsSmall(t *testing.T) {
	prompts := [][]uint32{randomTokens(1, 1<<20), make([]uint32, 1<<16), nil}
	for seed := range uint64(50) {
		prompts = append(prompts, slices.Repeat(randomTokens(seed, 100), 300))
	}
	for i, tokens := range prompts {
		drawn := promptOf(tokens, 16).Sketch(0, len(tokens)/2)
		var decoded Sketch
		if err := decoded.Decode(drawn.Encode()); err != nil || !slices.Equal(decoded.Anchors, drawn.Anchors) {
			t.Errorf("prompt %d has %d anchors: %v", i, len(drawn.Anchors), err)
		}
	}
}

// A change of this sum would hide each release's prompts from the other during an upgrade.
func TestAnchorsAreFixed(t *testing.T) {
	tokens := randomTokens(1, 9000)
	var sum uint32
	for _, a := range slices.Concat(promptOf(tokens, 16).Sketch(0, 0).Anchors, textsOf(fmt.Sprint(tokens)).Sketch(Text, 0, 0).Anchors) {
		sum = 31*sum + a.Offset + a.Hash + uint32(a.Rank) + uint32(a.Context)
	}
	if sum != 4273650796 {
		t.Errorf("the sum of the anchors is %d", sum)
	}
}

func FuzzDecode(f *testing.F) {
	drawn := promptOf(randomTokens(1, 300), 16).Sketch(0, 0)
	f.Add(drawn.Encode())
	f.Fuzz(func(t *testing.T, encoded []byte) {
		var s Sketch
		if s.Decode(encoded) == nil && !bytes.Equal(s.Encode(), encoded) {
			t.Errorf("%+v is encoded differently", s)
		}
	})
}

func BenchmarkSketch(b *testing.B) {
	tokens := randomTokens(1, 8000)
	b.Run("8000 tokens", func(b *testing.B) {
		prompt := promptOf(tokens, 16)
		for b.Loop() {
			prompt.Sketch(0, 0)
		}
	})
	b.Run("32 KiB of text", func(b *testing.B) {
		text := fmt.Sprint(tokens)[:32<<10]
		for b.Loop() {
			textsOf(text).Sketch(Text, 0, 0)
		}
	})
}
