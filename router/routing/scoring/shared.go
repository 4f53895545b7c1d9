package scoring

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// The digests of messages are private to one router. The keys in this file are equal at all routers,
// so that peers can exchange them. They leave out the client's credentials, and select only a rank.

// Learn remembers a turn under a shared key.
func (s *Scorer) Learn(t peers.Turn) {
	s.memory.served(t.Key, turn{rank: t.Rank, tokens: int(t.Tokens)})
}

func (p *pass) sharedKey(conversation uint64) uint64 {
	return xxh3.HashStringSeed(p.Model.Base+"\x00"+p.Model.Lora, conversation)
}

// recallFromPeers finds a chat's previous turn by the chat's opening and the length of that turn.
func (p *pass) recallFromPeers() {
	last := p.history.Last()
	if !p.cfg.HasPeers || last.Bytes == 0 {
		return
	}
	var session uint64
	if p.Session != "" { // it separates equal openings, but many chats may share it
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

// recallSession falls back on the session's previous request.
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

// recallByTokens finds the earlier turns that the messages do not show.
func (p *pass) recallByTokens(tokens []uint32) {
	p.compareWithSession(tokens)
	p.recallPlainPrompt(len(tokens))
}

// SessionPrefixes returns the lengths at which a prompt is compared with its session's next one, longest first.
func SessionPrefixes(tokens int) [2]int { return [2]int{tokens - tokens/8, tokens / 2} }

// compareWithSession finds out how much the prompt shares with its session's previous one. That may
// be most of it, if the client edits its last message, or nothing, if subagents or users share the ID.
func (p *pass) compareWithSession(tokens []uint32) {
	if p.Session == "" || p.known.rank != 0 && !p.known.sessionOnly {
		return
	}
	seed := blockhash.NamespaceSeed(p.Session, p.Fields.Salt())
	key := func(n int) uint64 { return p.sharedKey(blockhash.AppendTokens(nil, tokens[:n], n, seed)[0]) }
	// Follow-ups leave no prefixes, so the length is that of the last prompt that got here.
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

// recallPlainPrompt finds the longest earlier prompt that a tokenized one without messages extends.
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
