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

func (p *pass) sharedKey(conversation uint64) uint64 {
	return xxh3.HashStringSeed(p.Model.Base+"\x00"+p.Model.Lora, conversation)
}

// recallFromPeers looks for a previous turn that another router has announced. The key of a turn is made of the
// chat's opening messages and the size of all its messages.
func (p *pass) recallFromPeers() {
	last := p.history.Last()
	if !p.cfg.HasPeers || last.Bytes == 0 {
		return
	}
	var session uint64
	if p.Session != "" { // a session ID separates chats with equal openings, but many chats may share one ID
		session = p.Fields.Conversation(p.Path, p.Session)
	}
	opening := p.Fields.Conversation(p.Path, "") + session
	p.out.keys = append(p.out.keys, p.sharedKey(opening+uint64(last.Bytes)))
	previous := p.history.Previous()
	if previous.Bytes <= p.known.bytes {
		return
	}
	if served, ok := p.memory.turn(p.sharedKey(opening + uint64(previous.Bytes))); ok {
		p.known.turn = served
		p.known.bytes = previous.Bytes
		p.known.unseen = false
	}
}

// recallSession uses the rank of the session's previous request if no earlier turn is known.
func (p *pass) recallSession() {
	if p.Session == "" {
		return
	}
	key := p.sharedKey(p.Fields.Conversation(p.Path, p.Session))
	p.out.keys = append(p.out.keys, key)
	if served, ok := p.memory.turn(key); ok && p.known.rank == 0 {
		p.known.turn = served
		p.known.sessionOnly = true
		p.known.unseen = true
	}
}

// recallByTokens finds earlier turns that the digests of the messages do not show, by comparing hashes of the
// tokens. The prompt is needed only for a request without messages.
func (p *pass) recallByTokens(tokens []uint32) {
	p.compareWithSession(tokens)
	p.recallPlainPrompt(len(tokens))
}

// SessionPrefixes returns the lengths at which a prompt is compared with the next prompt of its session, longest
// first.
func SessionPrefixes(tokens int) [2]int { return [2]int{tokens - tokens/8, tokens / 2} }

// compareWithSession finds out how much the prompt shares with the previous prompt of its session. That may be
// most of the prompt, if the client has edited its last message, or nothing, if subagents or users share the
// session ID.
func (p *pass) compareWithSession(tokens []uint32) {
	if p.Session == "" || p.known.rank != 0 && !p.known.sessionOnly {
		return
	}
	seed := blockhash.NamespaceSeed(p.Session, p.Fields.Salt())
	key := func(n int) uint64 { return p.sharedKey(blockhash.AppendTokens(nil, tokens[:n], n, seed)[0]) }
	// A turn of a known conversation returns above and stores no keys. So last has the length of the latest prompt
	// that got this far.
	lengthKey := p.sharedKey(seed)
	last, _ := p.memory.turn(lengthKey)
	p.out.keys = append(p.out.keys, lengthKey)
	for _, n := range SessionPrefixes(len(tokens)) {
		if n > 0 {
			p.out.keys = append(p.out.keys, key(n))
		}
	}
	for _, n := range SessionPrefixes(last.tokens) {
		if n == 0 || n > len(tokens) {
			continue
		}
		if served, ok := p.memory.turn(key(n)); ok {
			p.known.turn = turn{rank: served.rank, tokens: n}
			p.known.sessionOnly = false
			return
		}
	}
}

// recallPlainPrompt handles a tokenized prompt without messages, such as a completion. It finds the longest
// earlier prompt that this one extends.
func (p *pass) recallPlainPrompt(tokens int) {
	kept := (tokens - templateTail) / policy.Stride
	if len(p.history.Marks) > 0 || kept == 0 {
		return
	}
	prefixes := p.q.Prompt.Prefixes()
	p.out.keys = append(p.out.keys, prefixes[kept-1])
	for i, key := range slices.Backward(prefixes) {
		if served, ok := p.memory.turn(key); ok {
			p.known.turn = turn{rank: served.rank, tokens: (i + 1) * policy.Stride}
			p.known.sessionOnly = false
			return
		}
	}
}
