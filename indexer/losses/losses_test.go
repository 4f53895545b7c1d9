package losses

import (
	"testing"
	"time"
)

func TestLossesSpreadOnceAndExpire(t *testing.T) {
	var a, b Table
	rank, clockA := Rank{Source: 7, Number: 1}, time.Unix(1e9, 0)
	clockB := clockA.Add(-time.Hour)
	a.Latest(rank, clockA.Add(-time.Minute), clockA)
	list, _ := a.Since(0, clockA)
	b.Merge(list, clockB)
	if age := clockB.Sub(b.Latest(rank, time.Time{}, clockB)); age != time.Minute {
		t.Errorf("the loss is %v old at a node with another clock", age)
	}
	echo, version := b.Since(0, clockB)
	if got := a.Merge(echo, clockA.Add(time.Second)); len(echo) != 1 || got != nil {
		t.Errorf("the echo %v is new for the sources %v", echo, got)
	}
	b.Latest(rank, clockB, clockB)
	list, _ = b.Since(version, clockB)
	if got := a.Merge(list, clockA); len(got) != 1 {
		t.Error("a second loss at the node with the slower clock is dropped")
	}
	later := clockA.Add(ReportedFor)
	if list, _ := a.Since(0, later); list != nil {
		t.Errorf("expired losses are sent: %v", list)
	}
	a.Latest(Rank{Source: 8}, later, later)
	if len(a.entries) != 1 {
		t.Errorf("expired losses are kept: %v", a.entries)
	}
}
