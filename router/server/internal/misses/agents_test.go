package misses

import (
	"encoding/base64"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/sketch"
)

// passage is a part of a prompt, such as a message or a tool.
type passage struct {
	tokens []uint32
	text   string
	sent   bool // an earlier prompt had it
}

// agents generates interleaved conversations, in tokens and text, and knows which of their tokens were sent before.
type agents struct {
	rng   *rand.Rand
	words *rand.Zipf

	question, reply, turns int // the mean tokens of the messages, and the turns of a conversation
	scale                  int // how much longer than a chat's they are
	system                 []*passage
	open                   []*dialog
	// rewrite edits a conversation before each request, for a share of the conversations.
	rewrite   func(*dialog)
	rewritten float64
}

// dialog is one conversation. A turn is a question and, once it is served, its reply.
type dialog struct {
	system    []*passage
	turns     [][]*passage
	left      int
	rewritten bool
}

func (d *dialog) passages() []*passage { return slices.Concat(d.system, slices.Concat(d.turns...)) }

// newAgents draws the lengths of the traffic from a seed.
func newAgents(seed uint64) *agents {
	a := &agents{rng: rand.New(rand.NewPCG(seed, 5))}
	a.words = rand.NewZipf(a.rng, 1.1, 3, 50_000)
	a.scale = []int{1, 1, 1, 6}[seed%4]
	a.question = a.scale * a.between(30, 400)
	a.reply = a.scale * a.between(40, 600)
	a.turns = a.between(16, 24)
	a.system = []*passage{a.write(a.between(10, 40)), a.write(a.scale * a.between(200, 2500))}
	a.open = make([]*dialog, a.between(3, 10))
	a.rewritten = 0.6 + 0.4*a.rng.Float64()
	return a
}

func (a *agents) between(least, most int) int { return least + a.rng.IntN(most-least+1) }

// write returns words after the markers of a chat template, which have no text.
func (a *agents) write(words int) *passage {
	p := &passage{tokens: []uint32{151_645, 198, 151_644, 872}}
	var text strings.Builder
	for range words {
		word := a.words.Uint64()
		p.tokens = append(p.tokens, uint32(word))
		text.WriteString(strconv.FormatUint(word*word+40, 36) + " ")
	}
	p.text = text.String()
	return p
}

func (a *agents) writeAbout(words int) *passage { return a.write(a.between(words/4, words*7/4)) }

// next returns a prompt, and the reply that it will get.
func (a *agents) next() (prompt []*passage, reply *passage) {
	i := a.rng.IntN(len(a.open))
	if a.open[i] == nil || a.open[i].left == 0 {
		a.open[i] = &dialog{system: slices.Clone(a.system), left: a.turns, rewritten: a.rng.Float64() < a.rewritten}
	}
	d := a.open[i]
	d.left--
	d.turns = append(d.turns, []*passage{a.writeAbout(a.question)})
	if d.rewritten && a.rewrite != nil {
		a.rewrite(d)
	}
	prompt = d.passages()
	reply = a.writeAbout(a.reply)
	d.turns[len(d.turns)-1] = append(d.turns[len(d.turns)-1], reply)
	return prompt, reply
}

func tokensOf(passages ...*passage) (tokens []uint32) {
	for _, p := range passages {
		tokens = append(tokens, p.tokens...)
	}
	return tokens
}

// front completes a query by hashes as some client would send it.
type front func(q *Query, prompt []*passage)

func byTokens() front {
	return func(q *Query, prompt []*passage) { q.Tokens = tokensOf(prompt...) }
}

func byHashes() front { return func(*Query, []*passage) {} }

// byRouters plays two routers that are no peers. Each sketches the text after the latest turn that it has served.
func byRouters() front {
	rng := rand.New(rand.NewPCG(7, 7))
	served := [2]map[*passage][]*passage{{}, {}} // by the last passage
	return func(q *Query, prompt []*passage) {
		known := served[rng.IntN(len(served))]
		var texts sketch.Texts
		kind, from, length := sketch.Text, 0, 0
		for i, p := range prompt {
			texts.Add(p.text)
			length += len(p.text)
			if !slices.Equal(known[p], prompt[:i+1]) {
				continue
			}
			from = length
			if len(prompt)-i <= 3 {
				kind = sketch.NextTurn
			}
		}
		known[prompt[len(prompt)-1]] = prompt
		drawn := texts.Sketch(kind, from, 0)
		q.Sketch = base64.RawStdEncoding.EncodeToString(drawn.Encode())
	}
}

// requestTruth counts the tokens of a request.
type requestTruth struct{ tokens, changed int }

// converse serves the agents' next request. A token is changed if it was sent before, but no engine has computed it after
// the same prefix.
func (s *site) converse(model string, a *agents, complete front) requestTruth {
	prompt, reply := a.next()
	tokens := tokensOf(prompt...)
	all := blockhash.AppendTokens(nil, slices.Concat(tokens, reply.tokens), blockSize, 0)
	hashes := all[:len(tokens)/blockSize]

	s.mu.Lock()
	f := s.fleets[keyOf(model)]
	f.reply = all[len(hashes):]
	computed := 0
	for _, chain := range blockhash.AppendSequence(nil, hashes) {
		if f.chains[chain] {
			computed += blockSize
		}
	}
	s.mu.Unlock()

	truth := requestTruth{tokens: len(tokens)}
	start := 0
	for _, p := range prompt {
		end := start + len(p.tokens)
		if p.sent {
			truth.changed += max(end-max(start, computed), 0)
		}
		p.sent = true
		start = end
	}
	s.query(model, hashes, func(q *Query) {
		q.MoreNew = uint64(len(tokens) % blockSize)
		complete(q, prompt)
	})
	return truth
}

func changedShare(requests []requestTruth) float64 {
	var sum requestTruth
	for _, r := range requests {
		sum.tokens += r.tokens
		sum.changed += r.changed
	}
	return ratio(float64(sum.changed), float64(sum.tokens))
}
