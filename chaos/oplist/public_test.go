//go:build ondemand

package oplist

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

func TestPublicTraceAnswers(t *testing.T) {
	tr, err := trace.ReadFile(filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), Conversation))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []Config{
		{Copies: 1, Workers: 16, Capacity: 2048},
		{Copies: 4, Workers: 128, Capacity: 8192},
		{Copies: 4, Workers: 32, Capacity: 8192},
	} {
		known, ok := ConversationKnown(c)
		if !ok {
			t.Fatalf("%s is not known", c)
		}
		l := build(t, tr, c)
		got := l.Totals()
		if known.Complete {
			if known.Totals.Distinct == 0 {
				got.Distinct = 0
			}
			got.LargestStore, got.LargestRemoval, got.LongestQuery = 0, 0, 0
			got.RequestsWithoutStore, got.Workers = 0, 0
			if d := cmp.Diff(known.Totals, got); d != "" {
				t.Errorf("%s: totals (-want +got):\n%s", c, d)
			}
		}
		if d := cmp.Diff(known.Answers, l.Expected()); d != "" {
			t.Errorf("%s: answers (-want +got):\n%s", c, d)
		}
	}
}
