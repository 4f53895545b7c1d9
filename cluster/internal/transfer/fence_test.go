package transfer

import "testing"

func TestGateAdmit(t *testing.T) {
	active := Gate{Incarnation: 5, Epoch: 7, Retired: 3}
	early := Gate{}.Fenced(Fence{Incarnation: 5, Epoch: 7})
	for name, c := range map[string]struct {
		gate               Gate
		kind               MessageKind
		incarnation, epoch uint64
		want               Verdict
		after              [2]uint64 // Incarnation and Epoch
	}{
		"current frame":               {active, MessageFrame, 5, 7, Admitted, [2]uint64{5, 7}},
		"frame raises the epoch":      {active, MessageFrame, 5, 8, Admitted, [2]uint64{5, 8}},
		"sequel raises nothing":       {active, MessageSequel, 5, 8, Admitted, [2]uint64{5, 7}},
		"old epoch":                   {active, MessageClaim, 5, 6, RefusedEpoch, [2]uint64{5, 7}},
		"old incarnation":             {active, MessageClaim, 4, 9, RefusedIncarnation, [2]uint64{5, 7}},
		"frame begins no incarnation": {active, MessageFrame, 6, 9, RefusedIncarnation, [2]uint64{5, 7}},
		"claim begins one":            {active, MessageClaim, 6, 2, Admitted, [2]uint64{6, 2}},
		"retired":                     {active.Retire(5), MessageClaim, 5, 7, RefusedIncarnation, [2]uint64{}},
		"an older one retired":        {active.Retire(4), MessageFrame, 5, 7, Admitted, [2]uint64{5, 7}},
		"no incarnation":              {Gate{}, MessageClaim, 0, 0, RefusedIncarnation, [2]uint64{}},
		"fenced before it arrived":    {early, MessageClaim, 5, 6, RefusedEpoch, [2]uint64{5, 7}},
		"another one was fenced":      {early, MessageClaim, 6, 6, Admitted, [2]uint64{6, 6}},
		"a late fence lowers nothing": {early.Fenced(Fence{Incarnation: 5, Epoch: 6}), MessageClaim, 5, 6, RefusedEpoch, [2]uint64{5, 7}},
	} {
		if g, v := c.gate.Admit(c.kind, c.incarnation, c.epoch); v != c.want || [2]uint64{g.Incarnation, g.Epoch} != c.after {
			t.Errorf("%s: verdict %d and %+v, want %d and %v", name, v, g, c.want, c.after)
		}
	}
}

func TestGateReadable(t *testing.T) {
	released := Gate{Incarnation: 5, Epoch: 6}.Fenced(Fence{5, 8, 6})
	overtaken, _ := released.Admit(MessageClaim, 5, 9)
	for name, c := range map[string]struct {
		gate Gate
		want uint64 // bit per readable epoch
	}{
		"released":                  {released, 1<<6 | 1<<8},
		"finished":                  {released.Fenced(Fence{5, 8, 0}), 1 << 8},
		"forced":                    {released.Fenced(Fence{5, 9, 0}), 1 << 9},
		"failover ahead of the log": {overtaken, 1 << 9},
	} {
		for epoch := range uint64(11) {
			if got := c.gate.Readable(epoch); got != (c.want>>epoch&1 == 1) {
				t.Errorf("%s: epoch %d is readable: %t", name, epoch, got)
			}
		}
	}
}
