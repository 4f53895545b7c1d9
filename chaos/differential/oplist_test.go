package differential

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/chaos/trace"
)

var fullList = flag.Bool("differential.full", false, "replay the whole public trace, not only its first 2,000 requests")

func TestOpListReference(t *testing.T) { opListAll(t, references()) }

// opListAll replays the op list of a generated trace. If the public trace is available next to the
// repository, it also replays that trace's smaller list, whose overall results are known.
func opListAll(t *testing.T, setup Setup) {
	t.Run("generated", func(t *testing.T) {
		tr, err := trace.Generate(trace.DefaultGenerate(600))
		if err != nil {
			t.Fatal(err)
		}
		l, err := oplist.Build(tr, oplist.Config{Copies: 2, Workers: 12, Capacity: 500})
		if err != nil {
			t.Fatal(err)
		}
		got, err := OpList(setup, l, true)
		if err != nil {
			t.Fatal(err)
		}
		if want := l.Expected(); got != want {
			t.Errorf("answers %+v, want %+v", got, want)
		}
	})
	tr, err := trace.ReadFile(filepath.Join("..", "..", "..", "shared", "traces", oplist.Conversation))
	if errors.Is(err, os.ErrNotExist) {
		return // the generated list has to suffice
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Run("conversation", func(t *testing.T) {
		if !*fullList {
			tr = tr.Head(2000)
		}
		l, err := oplist.Build(tr, oplist.Config{Copies: 1, Workers: 16, Capacity: 2048})
		if err != nil {
			t.Fatal(err)
		}
		got, err := OpList(setup, l, true)
		if err != nil {
			t.Fatal(err)
		}
		want := l.Expected()
		if known, ok := oplist.ConversationKnown(l.Config()); ok && *fullList {
			want = known.Answers
		}
		if got != want {
			t.Errorf("answers %+v, want %+v", got, want)
		}
	})
}
