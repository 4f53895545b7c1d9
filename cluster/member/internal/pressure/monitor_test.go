package pressure

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport/link"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func TestSilenceThatProvesADeath(t *testing.T) {
	healthy := admission.Sample{}
	congested := admission.Sample{Late: true}
	starved := admission.Sample{Late: true, Unread: true}
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		own             admission.Sample
		otherOverloaded bool
		silence         time.Duration
		wantAlive       bool
	}{
		"no node is under pressure":       {healthy, false, 1000 * ms, false},
		"another node is, brief silence":  {healthy, true, 1000 * ms, true},
		"another node is, longer silence": {healthy, true, 1500 * ms, false},
		"both congested, brief silence":   {congested, true, 1000 * ms, true},
		"both congested, longer silence":  {congested, true, 1500 * ms, false},
		"congested alone":                 {congested, false, 4500 * ms, true},
		"congested alone, past the bound": {congested, false, 5500 * ms, false},
		"starved":                         {starved, true, 4500 * ms, true},
		"starved, past the bound":         {starved, true, 5500 * ms, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			hub, err := link.New(link.Config{Name: "self", Cluster: "c", Boot: 1, Bind: "mem://self"}, transporttest.NewNetwork(transporttest.NetworkConfig{}), nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := hub.SetPeers(map[string]string{"peer": "mem://peer"}); err != nil {
				t.Fatal(err)
			}
			own := &admission.Node{}
			m := NewMonitor(NewState("self", own), Deps{Hub: hub})
			time.Sleep(c.silence)
			own.Observe(c.own)
			m.notices.add("other", notice{Number: 1, Overloaded: c.otherOverloaded, received: time.Now()})
			if alive := m.Vouch("peer"); alive != c.wantAlive {
				t.Errorf("%s: after %v, alive is %t", name, c.silence, alive)
			}
		})
	}
}
