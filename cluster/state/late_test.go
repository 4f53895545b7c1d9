package state

import "testing"

// Leave and Remove target the processes that the proposer knew. A late duplicate does not affect a member
// that has left and rejoined.
func TestLateCommandsSpareRejoinedMember(t *testing.T) {
	l := newLog("a", "b")
	b, boots := "b", []uint64{1}
	ok(t, l.do(Command{Leave: &b, Boots: boots}))
	ok(t, l.do(Command{Remove: &b, Boots: boots}))
	ok(t, l.introduce("b", 2))
	refused(t, l.do(Command{Leave: &b, Boots: boots}), ErrRefused, "has started again since")
	refused(t, l.do(Command{Remove: &b, Boots: boots}), ErrRefused, "has started again since")
	if m, still := l.View().Member("b"); !still || m.Phase != Active {
		t.Errorf("b: %+v", m)
	}
}
