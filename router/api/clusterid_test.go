package api

import (
	"crypto/rand"
	"testing"
)

func TestOnlyARecoveredClusterSucceedsAnother(t *testing.T) {
	first, foreign := rand.Text(), rand.Text()
	second, sibling := RecoveredClusterID(first), RecoveredClusterID(first)
	third := RecoveredClusterID(second)
	if second == sibling || len(third) > len(first) {
		t.Errorf("the IDs must differ, and fit wherever the first did: %s, %s, %s, %s", first, second, sibling, third)
	}
	for _, c := range []struct {
		id, earlier string
		want        bool
	}{
		{second, first, true}, {third, second, true}, {third, first, true},
		{first, second, false}, {second, second, false}, {sibling, second, false},
		{second, foreign, false}, {foreign, first, false}, {second, "", false}, {"", first, false},
	} {
		if got := ClusterSucceeds(c.id, c.earlier); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func FuzzRecoveredClusterID(f *testing.F) {
	for _, id := range []string{"", "simulated", "ABCDEFGH-2-XYZ", "A--1", "A-9223372036854775807"} {
		f.Add(id)
	}
	f.Fuzz(func(t *testing.T, id string) {
		if next := RecoveredClusterID(id); next == id || !ClusterSucceeds(next, id) || ClusterSucceeds(id, next) {
			t.Errorf("%q is recovered as %q", id, next)
		}
	})
}
