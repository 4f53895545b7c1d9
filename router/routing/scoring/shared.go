package scoring

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// The digests of messages are seeded, and so are private to one router. The keys in this file are equal at all
// routers, so that routers can tell each other which rank served a turn. These keys leave out the client's
// credentials, which is safe because a key only selects a rank.

// Learn remembers which rank served a turn, under a key that all routers share.
func (s *Scorer) Learn(t peers.Turn) {
	s.memory.served(t.Key, turn{rank: t.Rank, tokens: int(t.Tokens)})
}

func (c *conversation) sharedKey(conversation uint64) uint64 {
	return xxh3.HashStringSeed(c.Model.Base+"\x00"+c.Model.Lora, conversation)
}

// recallFromPeers looks for a previous turn that another router has announced. The key of a turn is made of the
// chat's opening messages and the size of all its messages.
func (c *conversation) recallFromPeers() {
	last := c.history.Last()
	if !c.cfg.HasPeers || last.Bytes == 0 {
		return
	}
	var session uint64
	if c.Session != "" { // a session ID separates chats with equal openings, but many chats may share one ID
		session = c.Fields.Conversation(c.Path, c.Session)
	}
	opening := c.Fields.Conversation(c.Path, "") + session
	c.out.keys = append(c.out.keys, c.sharedKey(opening+uint64(last.Bytes)))
	previous := c.history.Previous()
	if previous.Bytes <= c.known.bytes {
		return
	}
	if served, ok := c.memory.turn(c.sharedKey(opening + uint64(previous.Bytes))); ok {
		c.known.turn = served
		c.known.bytes = previous.Bytes
		c.known.unseen = false
	}
}

// recallSession uses the rank of the session's previous request if no earlier turn is known.
func (c *conversation) recallSession() {
	if c.Session == "" {
		return
	}
	key := c.sharedKey(c.Fields.Conversation(c.Path, c.Session))
	c.out.keys = append(c.out.keys, key)
	if served, ok := c.memory.turn(key); ok && c.known.rank == 0 {
		c.known.turn = served
		c.known.sessionOnly = true
		c.known.unseen = true
	}
}

// recallByTokens finds earlier turns that the digests of the messages do not show, by comparing hashes of the
// tokens. The prompt is needed only for a request without messages.
func (c *conversation) recallByTokens(tokens []uint32, prompt *policy.Prompt) {
	c.compareWithSession(tokens)
	c.recallPlainPrompt(len(tokens), prompt)
}

// SessionPrefixes returns the lengths at which a prompt is compared with the next prompt of its session, longest
// first.
func SessionPrefixes(tokens int) [2]int { return [2]int{tokens - tokens/8, tokens / 2} }

// compareWithSession finds out how much the prompt shares with the previous prompt of its session. That may be
// most of the prompt, if the client has edited its last message, or nothing, if subagents or users share the
// session ID.
func (c *conversation) compareWithSession(tokens []uint32) {
	if c.Session == "" || c.known.rank != 0 && !c.known.sessionOnly {
		return
	}
	seed := blockhash.NamespaceSeed(c.Session, c.Fields.Salt())
	key := func(n int) uint64 { return c.sharedKey(blockhash.AppendTokens(nil, tokens[:n], n, seed)[0]) }
	// A turn of a known conversation returns above and stores no keys. So last has the length of the latest prompt
	// that got this far.
	lengthKey := c.sharedKey(seed)
	last, _ := c.memory.turn(lengthKey)
	c.out.keys = append(c.out.keys, lengthKey)
	for _, n := range SessionPrefixes(len(tokens)) {
		if n > 0 {
			c.out.keys = append(c.out.keys, key(n))
		}
	}
	for _, n := range SessionPrefixes(last.tokens) {
		if n == 0 || n > len(tokens) {
			continue
		}
		if served, ok := c.memory.turn(key(n)); ok {
			c.known.turn = turn{rank: served.rank, tokens: n}
			c.known.sessionOnly = false
			return
		}
	}
}

// recallPlainPrompt handles a tokenized prompt without messages, such as a completion. It finds the longest
// earlier prompt that this one extends.
func (c *conversation) recallPlainPrompt(tokens int, prompt *policy.Prompt) {
	kept := (tokens - templateTail) / policy.Stride
	if len(c.history.Marks) > 0 || kept == 0 {
		return
	}
	prefixes := prompt.Prefixes()
	c.out.keys = append(c.out.keys, prefixes[kept-1])
	for i, key := range slices.Backward(prefixes) {
		if served, ok := c.memory.turn(key); ok {
			c.known.turn = turn{rank: served.rank, tokens: (i + 1) * policy.Stride}
			c.known.sessionOnly = false
			return
		}
	}
}
