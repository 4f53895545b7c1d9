package scoring

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
)

// The digests of messages are private to one router. The keys in this file are equal at all routers,
// so that peers can exchange them. They leave out the client's credentials, and select only a rank.

// Learn remembers a turn under a shared key.
func (s *Scorer) Learn(t peers.Turn) { s.shared.Put(t.Key, turn{rank: t.Rank, tokens: int(t.Tokens)}) }

func (p *pass) sharedKey(conversation uint64) uint64 {
	return xxh3.HashStringSeed(p.Model.Base+"\x00"+p.Model.Lora, conversation)
}

// recallFromPeers finds a chat's previous turn by the chat's opening and the length of that turn.
func (p *pass) recallFromPeers() {
	last := p.history.Last()
	if !p.cfg.HasPeers || last.Bytes == 0 {
		return
	}
	opening := p.Fields.Conversation(p.Path, p.Session)
	p.out.keys = append(p.out.keys, p.sharedKey(opening+uint64(last.Bytes)))
	previous := p.history.Previous()
	if previous.Bytes <= p.known.bytes {
		return
	}
	if served, ok := p.shared.Get(p.sharedKey(opening + uint64(previous.Bytes))); ok {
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
	if served, ok := p.shared.Get(key); ok && p.known.rank == 0 {
		p.known.turn = served
		p.known.evidence = policy.SameSession
		p.known.unseen = true
	}
}

// recallPlainPrompt finds the longest earlier prompt that a tokenized one without messages extends.
func (p *pass) recallPlainPrompt() {
	prefixes := p.q.Prompt.Prefixes()
	kept := (p.q.Prompt.Tokens - templateTail) / policy.Stride
	if len(p.history.Marks) > 0 || kept == 0 {
		return
	}
	p.out.keys = append(p.out.keys, prefixes[kept-1])
	for i, key := range slices.Backward(prefixes) {
		if served, ok := p.shared.Get(key); ok {
			p.known.turn = turn{rank: served.rank, tokens: (i + 1) * policy.Stride}
			p.known.evidence = policy.Scored
			return
		}
	}
}
