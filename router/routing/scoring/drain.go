package scoring

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// maxConversations bounds the conversations whose latest turn is known, which take up to 4 MiB.
const maxConversations = 100_000

// dropOthersKeepers removes from q's targets the draining ranks that do not have the request's conversation.
func (p *pass) dropOthersKeepers(q *scheduler.Request) {
	home := cmp.Or(q.Prompt.Previous.Rank, q.Prompt.Home)
	var found *scheduler.Target
	switch {
	case len(p.history.Marks) > 0 && p.history.Last().Replies == 0: // a first turn, unless it is repeated
	case q.Prompt.Conversation != 0 && len(p.history.Marks) > 0:
		found = slices.MaxFunc(q.Targets, func(a, b *scheduler.Target) int { return policy.CompareHomes(q.Prompt.Conversation, a.ID, b.ID) })
	case q.Credits != nil:
		found = p.soleHolder(q)
	}
	q.Targets = scheduler.Filter(q.Targets, func(t *scheduler.Target) bool { return !t.Draining || t.ID == home || t == found })
	q.Stays = slices.ContainsFunc(q.Targets, func(t *scheduler.Target) bool { return t.Draining })
}

// soleHolder finds a conversation that this router has not seen, as after a restart. It returns the rank with the
// longest prefix in any tier if that covers half of the previous turn, or nil. A serving rank wins a tie, so a prefix
// that both hold is no evidence. A prompt without messages shows no turns, and counts as a whole.
func (p *pass) soleHolder(q *scheduler.Request) (holder *scheduler.Target) {
	credits := q.Credits(nil)
	best := 0
	for _, t := range q.Targets {
		if held := int(credits[t.Index].Held); held > best || held == best && !t.Draining {
			holder = t
			best = held
		}
	}
	if 2*best < cmp.Or(p.previousTokens(), q.Prompt.Tokens) {
		return nil
	}
	return holder
}

// latestTurn is where and when a conversation was last served.
type latestTurn struct {
	rank uint64 // a policy.RankID
	at   int64  // in Unix seconds
}

// opening returns a key that the turns of a conversation share, or 0. For messages it reuses the digest of the first turn.
func (c *conversation) opening() (key uint64) {
	if len(c.history.Marks) == 0 {
		return c.Fields.Conversation(c.Path, c.Session)
	}
	for _, mark := range c.history.Marks {
		if mark.Replies > 0 && key != 0 {
			break
		}
		key = mark.Digest
	}
	return key
}

// CountConversations adds to the counts of some ranks, by policy.RankID, the conversations whose latest turn at this
// router was on that rank, within api.ConversationIdle before now.
func (s *Scorer) CountConversations(now time.Time, counts map[uint64]uint32) {
	since := now.Add(-api.ConversationIdle).Unix()
	for _, turn := range s.latest.All {
		if _, wanted := counts[turn.rank]; wanted && turn.at > since {
			counts[turn.rank]++
		}
	}
}
