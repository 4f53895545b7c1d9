package routing

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/queue"
)

func TestWaitingRequestsLeaveADrainedEngineWhenItsPeriodEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		drained := f.engines[1]
		sent := func() (n int) {
			f.locked(func() { n = f.sent[drained.name] })
			return n
		}
		end := time.Now().Add(90 * time.Second)
		f.locked(func() {
			drained.period = api.DrainPeriod{Start: time.Now().UnixMilli(), End: end.UnixMilli()}
			for session := range uint32(1000) {
				drained.ranks[0].cached[session] = 2
			}
		})
		f.flood(100, queue.Terms{})
		time.Sleep(time.Until(end))
		synctest.Wait()
		before := sent()
		if before < 40 || f.waiting() < 20 {
			t.Fatalf("the drained engine has served %d requests, and %d wait", before, f.waiting())
		}
		time.Sleep(time.Minute)
		if late := sent() - before; late > 0 {
			t.Errorf("%d requests have reached the drained engine after its period", late)
		}
	})
}
