package catalog

import (
	"errors"
	"testing"
)

func TestDynamoRegistration(t *testing.T) {
	c := New()
	first := Registration{Worker: "7/a", Group: GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://a:1", DynamoPublisher: 1, ReplayEndpoint: "tcp://a:2", DynamoRecoveryPath: "p"}
	if err := c.Register(1, first); err != nil || !FromImage(c.Image()).View().Sources()[0].IsDynamo() {
		t.Fatalf("%v: %+v", err, c.Image())
	}
	for name, x := range map[string]struct {
		change func(*Registration)
		want   error
	}{
		"the same socket":   {func(r *Registration) { r.Endpoint = first.Endpoint }, ErrConflict},
		"a name":            {func(r *Registration) { r.Worker = "w" }, ErrInvalid},
		"a bound socket":    {func(r *Registration) { r.Endpoint = "tcp://*:1" }, ErrInvalid},
		"no path":           {func(r *Registration) { r.DynamoRecoveryPath = "" }, ErrInvalid},
		"no replay address": {func(r *Registration) { r.ReplayEndpoint = "" }, ErrInvalid},
		"no publisher":      {func(r *Registration) { r.DynamoPublisher = 0 }, ErrInvalid},
	} {
		r := first
		r.Rank, r.Endpoint = 1, "tcp://a:3"
		x.change(&r)
		if err := c.Register(2, r); !errors.Is(err, x.want) {
			t.Errorf("%s: got %v, want %v", name, err, x.want)
		}
	}
}
