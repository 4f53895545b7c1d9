package state

import "testing"

// A member stays stuck across a restart until a command clears the mark. A command about an earlier process
// is ignored.
func TestStuck(t *testing.T) {
	l := newLog("a", "b")
	why := func() string { m, _ := l.View().Member("b"); return m.Stuck }
	ok(t, l.do(Command{Stuck: &Stuck{Member: "b", Boot: 1, Why: "its disk is full"}}))
	ok(t, l.introduce("b", 2))
	ok(t, l.do(Command{Stuck: &Stuck{Member: "b", Boot: 1}}))
	if why() != "its disk is full" {
		t.Errorf("stuck: %q", why())
	}
	ok(t, l.do(Command{Stuck: &Stuck{Member: "b", Boot: 2}}))
	if why() != "" {
		t.Errorf("still stuck: %q", why())
	}
	refused(t, l.do(Command{Stuck: &Stuck{Member: "c", Boot: 1}}), ErrUnknown, "member c")
}
