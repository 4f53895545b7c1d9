package rig

import "testing"

// Pools share nothing but the network, as processes do.
func TestProcessesGetDifferentPorts(t *testing.T) {
	pools := make([]portPool, 4)
	t.Cleanup(func() {
		for i := range pools {
			for _, reservation := range pools[i].reservations {
				reservation.Close()
			}
		}
	})
	given := map[string]bool{}
	for round := range 40 {
		addresses, err := pools[round%len(pools)].take(30)
		if err != nil {
			t.Fatal(err)
		}
		for _, address := range addresses {
			given[address] = true
		}
	}
	if len(given) != 40*30 {
		t.Errorf("%d of %d addresses are different", len(given), 40*30)
	}
}
