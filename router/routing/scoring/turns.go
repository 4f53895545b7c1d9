package scoring

import (
	"sync"

	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	// maxKinds bounds the kinds of turn whose checks are remembered, which take up to 1 MiB. A forgotten kind is
	// learned again.
	maxKinds = 1 << 14
	// One in sampleEvery turns of a trusted kind is tokenized as a check, unless a refresh has checked the kind
	// meanwhile. After a kind has rewritten its prefix, it must pass as many checks in a row to be trusted again.
	sampleEvery = 32
)

// turnKind is a class of turns that a chat template is expected to treat alike.
//
// Some templates change the tokens of earlier turns when a certain message follows, for example by dropping old
// reasoning. A remembered prefix is then useless, so the router learns for each kind of turn whether the earlier
// tokens stay. The scope includes the client and the template's options, so that one client cannot mislead the
// predictions for another.
type turnKind struct {
	scope uint64         // History.Template
	open  request.Traits // the traits of the earlier prompt; see Mark.Open
	added request.Traits // the traits of the messages after that prompt
}

// presumed reports whether the kind is trusted before its first check. Templates rewrite earlier reasoning, or
// rewrite when a user or system message follows. A turn that only adds tool results involves neither, so it need
// not wait for a first check at every router.
func (k turnKind) presumed() bool { return k.added == request.Tool && k.open&^request.Tool == 0 }

// kindChecks is what the checks of one kind of turn have shown.
type kindChecks struct {
	required  uint8 // checks that must still pass; 0 = the kind keeps the earlier tokens
	unchecked uint8 // turns that were trusted since the last check
}

// turnChecks learns which kinds of turn keep the tokens of the earlier prompt. It compares only the
// router's own tokenizations, because engines need not report cached tokens.
type turnChecks struct {
	mu    sync.Mutex
	kinds *recent.Map[turnKind, kindChecks]
}

// keeps reports whether the kind is trusted to keep the earlier tokens, and whether it has been checked at all.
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
func (c *conversation) kind() turnKind {
	return turnKind{c.history.Template, c.known.prefix.Open, c.known.added}
}

// appends reports whether the request's tokens are expected to begin with the remembered prefix. The
// conversation's rank is also credited with the turns after the prefix, so the request must not be known to
// rewrite those turns either.
func (c *conversation) appends() bool {
	k := c.kind()
	keepsPrefix, _ := c.turnChecks.keeps(k)
	k.open = c.history.Previous().Open
	keepsRest, seen := c.turnChecks.keeps(k)
	return keepsPrefix && (keepsRest || !seen)
}

// learn compares a newly tokenized prompt with the conversation's remembered prefix, and records whether this kind
// of turn kept the earlier tokens.
func (c *conversation) learn(now *prefix, tokens []uint32) {
	old := c.known.prefix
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
	// Warn only of a repeated rewrite, because a single one may be a new date in the template. A template that the
	// client sent is not the operator's to fix.
	distrusted := c.turnChecks.checked(c.kind(), kept)
	if distrusted && same+1 < len(old.hashes) && !c.Fields.HasAny("chat_template") {
		c.cfg.Rewritten(c.Model.Base, describe(c.known.added))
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
