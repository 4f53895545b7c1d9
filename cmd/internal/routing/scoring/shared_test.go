package scoring

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
)

func TestPeersTellEquallyLongChatsOfOneSessionApart(t *testing.T) {
	s := New(t.Context(), Config{HasPeers: true})
	recall := func(task uint64, later string) *pass {
		fields, err := request.Parse(fmt.Appendf(nil, `{"messages":[{"role":"user","content":"task %d"}%s]}`, task, later))
		if err != nil {
			t.Fatal(err)
		}
		p := &pass{Scorer: s, out: &Result{}, history: fields.History(request.ChatPath, s.seed, "")}
		p.Fields = fields
		p.Path = request.ChatPath
		p.Session = "s"
		p.recallFromPeers()
		return p
	}
	for _, task := range []uint64{1, 2} {
		s.Learn(peers.Turn{Key: recall(task, "").out.keys[0], Rank: task})
	}
	for _, task := range []uint64{1, 2} {
		if got := recall(task, `,{"role":"assistant","content":"a"},{"role":"user","content":"b"}`).known.rank; got != task {
			t.Errorf("task %d is found on rank %d", task, got)
		}
	}
}
