package sim

import "testing"

func TestSmallNodes(t *testing.T) { schedules(t, smallNodes, *flagSchedules/6) }
