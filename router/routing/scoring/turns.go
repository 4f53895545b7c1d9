package scoring

import (
	"sync"

	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	// maxKinds bounds the checked kinds, which take up to 1 MiB. A forgotten kind is learned again.
	maxKinds = 1 << 14
	// sampleEvery is the turns of a trusted kind after which one is checked, unless a refresh has done
	// so. A kind that rewrote its prefix must keep it as many times in a row to be trusted again.
	sampleEvery = 32
)

// turnKind is the turns that a chat template is expected to treat alike. Its scope includes the
// client and the template's options, so that one client cannot mislead the predictions for another.
type turnKind struct {
	scope uint64         // History.Template
	open  request.Traits // of the earlier prompt; see Mark.Open
	added request.Traits // of the messages after it
}

// presumed reports whether the kind is trusted before its first check. Templates rewrite reasoning,
// or at a user or system message. A tool turn without either need not wait once at every replica.
func (k turnKind) presumed() bool { return k.added == request.Tool && k.open&^request.Tool == 0 }

// kindChecks is what the checks of one kind of turn have shown.
type kindChecks struct {
	required  uint8 // checks that must still pass; 0 = it keeps the earlier tokens
	unchecked uint8 // turns that were trusted since the last check
}

// turnChecks learns which kinds of turn keep the tokens of the earlier prompt. It compares only the
// router's own tokenizations, because engines need not report cached tokens.
type turnChecks struct {
	mu    sync.Mutex
	kinds *recent.Map[turnKind, kindChecks]
}

// keeps reports whether the kind is trusted to keep the earlier tokens, and whether it was seen at all.
func (c *turnChecks) keeps(k turnKind) (keeps, seen bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, seen := c.kinds.Get(k)
	return (seen || k.presumed()) && x.required == 0, seen
}

// trusted counts a turn that was not tokenized, and reports whether a check is due.
func (c *turnChecks) trusted(k turnKind) (due bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, seen := c.kinds.Get(k)
	x.unchecked = (x.unchecked + 1) % sampleEvery
	if seen {
		c.kinds.Put(k, x)
	}
	return !seen || x.unchecked == 0
}

// checked records whether a turn kept the earlier tokens, and reports whether the kind was distrusted before.
func (c *turnChecks) checked(k turnKind, kept bool) (distrusted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, _ := c.kinds.Get(k)
	next := kindChecks{required: sampleEvery}
	if kept {
		next.required = max(x.required, 1) - 1
	}
	c.kinds.Put(k, next)
	return x.required > 0
}

// kind returns the kind of the messages after the remembered prefix.
func (p *pass) kind() turnKind {
	return turnKind{p.history.Template, p.known.prefix.Open, p.known.added}
}

// appends reports whether the request is expected to begin with the remembered prefix. The turns since
// are credited to their rank too, so it must not be known to rewrite those either.
func (p *pass) appends() bool {
	k := p.kind()
	keepsPrefix, _ := p.turnChecks.keeps(k)
	k.open = p.history.Previous().Open
	keepsRest, seen := p.turnChecks.keeps(k)
	return keepsPrefix && (keepsRest || !seen)
}

// learn compares the prefix of a tokenized request with the remembered one.
func (p *pass) learn(now *prefix, tokens []uint32) {
	old := p.known.prefix
	if old == nil || old.ofHead {
		return
	}
	if old.Digest == now.Digest || old.blockSize != now.blockSize {
		return
	}
	same := 0
	for same < min(len(old.hashes), len(now.hashes)) && old.hashes[same] == now.hashes[same] {
		same++
	}
	kept := same == len(old.hashes) && len(tokens) >= old.tokens-templateTail && old.rest == old.restOf(tokens)
	// A single rewrite may be a new date. A client's own template is not the operator's to fix.
	distrusted := p.turnChecks.checked(p.kind(), kept)
	if distrusted && same+1 < len(old.hashes) && !p.Fields.HasAny("chat_template") {
		p.cfg.Rewritten(p.Model.Base, describe(p.known.added))
	}
}

// describe names the message that most likely caused a rewrite.
func describe(added request.Traits) string {
	switch {
	case added&request.System != 0:
		return "a later system message"
	case added&request.User != 0:
		return "a user message"
	}
	return "a reply or a tool result"
}
