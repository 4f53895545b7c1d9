package state

import (
	"errors"
	"strings"
	"testing"
)

func TestRaiseProtocol(t *testing.T) {
	l := newLog("a", "b")
	raise := func(version int, boots ...uint64) error {
		return l.do(Command{RaiseProtocol: &version, Boots: boots}).Err()
	}
	if err := l.View().RequireProtocol(Protocol9, "a feature"); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "a feature requires protocol 9, but the cluster runs protocol 7") {
		t.Fatalf("before the raise: %v", err)
	}
	l.introduce("b", 2)
	for what, boots := range map[string][]uint64{"restarted": {1, 1}, "joined": {1}, "removed": {1, 2, 1}} {
		if err := raise(Protocol9, boots...); !errors.Is(err, ErrRefused) || l.View().Supports(Protocol9) {
			t.Fatalf("raise after a member %s: %v", what, err)
		}
	}
	if err := errors.Join(raise(Protocol9, 1, 2), raise(Protocol7, 1, 2), l.View().RequireProtocol(Protocol9, "a feature")); err != nil {
		t.Fatal(err)
	}
	if r := l.do(Command{Introduce: &Member{Name: "b", ServerID: "id-b", Boot: 3}, Protocol: Protocol7}); !errors.Is(r.Err(), ErrRefused) {
		t.Errorf("a downgraded member was introduced: %v", r.Err())
	}
	image, err := l.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(image)
	if err != nil || restored.View().Protocol != Protocol9 {
		t.Fatalf("restoring the version: %v", err)
	}
}

// The raise reads a view to compare the members. That view must not outlive the entry, because it has the old version.
func TestRaiseKeepsNoOldView(t *testing.T) {
	l := newLog("a", "b")
	if err := l.raiseProtocol(LatestProtocol, []uint64{1, 1}); err != nil {
		t.Fatal(err)
	}
	if l.view != nil {
		t.Errorf("the state keeps a view at protocol %d", l.view.Protocol)
	}
}
