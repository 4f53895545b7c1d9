package catalog

import "testing"

func TestAPushedTopicYieldsToAValidRegistrationWithAServingURL(t *testing.T) {
	c := New()
	holder := Registration{Worker: "holder", Group: GroupKey{"m", "default"}, BlockSize: 4, Endpoint: "tcp://*:5557", Topic: "t"}
	neighbor := holder
	neighbor.Worker = "neighbor"
	neighbor.Topic = "u"
	for i, r := range []Registration{holder, neighbor} {
		if err := c.Register(uint64(i+1), r); err != nil {
			t.Fatal(err)
		}
	}
	engine := holder
	engine.Worker = "engine"
	engine.ServingURL = "http://engine:8000"
	invalid := engine
	invalid.PoolModel = "m"
	if removals := c.View().Obstacles(invalid); removals != nil {
		t.Errorf("an invalid registration removes %+v", removals)
	}
	removals := c.View().Obstacles(engine)
	if len(removals) != 1 || removals[0].Worker != "holder" {
		t.Fatalf("removals %+v", removals)
	}
	if _, err := c.Unregister(3, removals[0]); err != nil {
		t.Fatal(err)
	}
	if err := c.Register(4, engine); err != nil {
		t.Error(err)
	}
}
