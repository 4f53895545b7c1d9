package admission

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestManualHasTheLimits(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/design/pressure.md")
	if err != nil {
		t.Fatal(err)
	}
	for level := range Starved + 1 {
		row := "| " + level.String() + " |"
		for _, n := range level.Limits() {
			row += strings.Replace(fmt.Sprintf(" %d |", n), fmt.Sprint(Unlimited), "any", 1)
		}
		if !strings.Contains(string(manual), row) {
			t.Errorf("the manual lacks the row %s", row)
		}
	}
}

func TestPermitsFollowTheLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n Node
		var granted, refused atomic.Int64
		want := func(g, r int64) {
			t.Helper()
			if synctest.Wait(); granted.Load() != g || refused.Load() != r {
				t.Fatalf("%d granted and %d refused, want %d and %d", granted.Load(), refused.Load(), g, r)
			}
		}
		n.Observe(Sample{Streams: Full})
		n.Observe(Sample{Late: true}) // another loop
		ctx, cancel := context.WithCancel(t.Context())
		for range 8 {
			go func() {
				if n.BeginAdoption(ctx) == nil {
					granted.Add(1)
				} else {
					refused.Add(1)
				}
			}()
		}
		want(2, 0)
		time.Sleep(levelFor)
		n.EndAdoption()
		want(5, 0)
		cancel()
		want(5, 3)
	})
}
