package scoring

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const secondTurn = `,{"role":"assistant","content":"a"},{"role":"user","content":"b"}`

// recallChat returns the conversation of a chat in session s, after it has looked for its peers' turns.
func recallChat(t *testing.T, s *Scorer, task uint64, later string) *conversation {
	t.Helper()
	fields, err := request.Parse(fmt.Appendf(nil, `{"messages":[{"role":"user","content":"task %d"}%s]}`, task, later))
	if err != nil {
		t.Fatal(err)
	}
	p := &conversation{Scorer: s, out: &Result{}, history: fields.History(request.ChatPath, s.seed, "")}
	p.Fields = fields
	p.Path = request.ChatPath
	p.Session = "s"
	p.recallFromPeers()
	return p
}

func TestPeersTellEquallyLongChatsOfOneSessionApart(t *testing.T) {
	s := New(t.Context(), Config{HasPeers: true})
	for _, task := range []uint64{1, 2} {
		s.Learn(peers.Turn{Key: recallChat(t, s, task, "").out.keys[0], Rank: task})
	}
	for task, want := range map[uint64]uint64{1: 1, 2: 2, 3: 0} {
		if got := recallChat(t, s, task, secondTurn).known.rank; got != want {
			t.Errorf("task %d is found on rank %d", task, got)
		}
	}
}
