package node

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestExitDoesNotWaitForAHangingWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := closeDataDir(func() error {
			<-t.Context().Done()
			return nil
		})
		if err == nil || time.Since(began) != closeTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
