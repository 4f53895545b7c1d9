package routebench

import (
	"strings"
	"testing"
)

func TestCheckNamesEachMissedTarget(t *testing.T) {
	even := []int{5, 3}
	r := Report{Proxy: Result{Reused: 95, Requests: even, Computed: even}, TrueCaches: Result{Reused: 100}}
	if err := r.Check(); err != nil {
		t.Errorf("at both limits: %v", err)
	}
	r.Proxy.Reused, r.Proxy.Computed = 94, []int{6, 2}
	if err := r.Check(); err == nil || !strings.Contains(err.Error(), "94 tokens") || !strings.Contains(err.Error(), "1.50 times") {
		t.Errorf("past both limits: %v", err)
	}
}
