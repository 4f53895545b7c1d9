package resources

import "testing"

func TestBudgetIsTheLowestLimit(t *testing.T) {
	defer SetBudget(0)
	available := Budget()
	if available == 0 || available > machineMemory() || available == unlimited {
		t.Fatalf("budget %d on a machine with %d bytes", available, machineMemory())
	}
	for set, want := range map[uint64]uint64{available / 2: available / 2, available * 2: available} {
		SetBudget(set)
		if budget, needed := new(Process).Memory(); Budget() != want || budget > want || budget < want && Others() == 0 || needed < minHeadroom {
			t.Errorf("with %d set: %d needed of %d, want a budget of %d", set, needed, budget, want)
		}
	}
}
