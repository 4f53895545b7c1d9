//go:build ondemand

package trace

import (
	"os"
	"path/filepath"
	"testing"
)

// The public trace files have their known statistics.
func TestPublicTraces(t *testing.T) {
	for _, c := range []struct {
		file string
		want Summary
	}{
		{"conversation_trace.jsonl", Summary{Requests: 12031, IDs: 288500, Distinct: 182790, FirstIDs: 1, Longest: 247}},
		{"synthetic_trace.jsonl", Summary{Requests: 3993, IDs: 121877, Distinct: 43924, FirstIDs: 2211, Longest: 374}},
	} {
		tr, err := ReadFile(filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), c.file))
		if err != nil {
			t.Error(err)
			continue
		}
		s := tr.Summarise()
		got := Summary{Requests: s.Requests, IDs: s.IDs, Distinct: s.Distinct, FirstIDs: s.FirstIDs, Longest: s.Longest}
		if got != c.want {
			t.Errorf("%s: %+v, want %+v", c.file, got, c.want)
		}
	}
}
