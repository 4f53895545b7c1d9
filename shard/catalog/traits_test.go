package catalog

import (
	"errors"
	"testing"
)

func TestTraitsGrowAndSurviveAnImage(t *testing.T) {
	c := New()
	key := GroupKey{Model: "m", RoutingGroup: "default"}
	if err := c.Register(1, Registration{Worker: "w", Group: key, BlockSize: 16, Endpoint: "tcp://h:1"}); err != nil {
		t.Fatal(err)
	}
	g, _ := c.View().Group(key)
	for i, traits := range []Traits{{Chunk: 16}, {Hybrid: true, Chunk: 4}, {Lookahead: 3}} {
		if err := c.Learn(uint64(2+i), g.ID, traits); err != nil {
			t.Fatal(err)
		}
	}
	restored := FromImage(c.Image())
	if g, _ := restored.View().Group(key); g.Traits != (Traits{Hybrid: true, Lookahead: 3, Chunk: 16}) {
		t.Errorf("traits = %+v", g.Traits)
	}
	if err := c.Learn(5, g.ID+1, Traits{}); !errors.Is(err, ErrNotFound) {
		t.Errorf("unknown group: %v", err)
	}
}
