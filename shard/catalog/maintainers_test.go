package catalog

import (
	"fmt"
	"testing"
)

func TestWorkerGoesWithItsLastName(t *testing.T) {
	a := MaintainerName("router", "a,"+OperatorMaintainer)
	b := MaintainerName("router", "a")
	set := WithMaintainer(WithMaintainer(WithMaintainer("", a), b), a)
	set, removedA := WithoutMaintainer(set, a)
	_, again := WithoutMaintainer(set, a)
	rest, removedB := WithoutMaintainer(set, b)
	if !removedA || again || set != b || !removedB || rest != "" {
		t.Errorf("%q, then %q; removed %v, %v, %v", set, rest, removedA, again, removedB)
	}
	for _, lasting := range []string{OperatorMaintainer, UnnamedMaintainer} {
		if rest, _ := WithoutMaintainer(WithMaintainer(lasting, a), a); rest != lasting {
			t.Errorf("%q became %q", lasting, rest)
		}
	}
	if _, removed := WithoutMaintainer(UnnamedMaintainer, UnnamedMaintainer); removed {
		t.Error("an unnamed process has removed another's entry")
	}
}

func TestSetIsBounded(t *testing.T) {
	set := ""
	for i := range 1000 {
		set = WithMaintainer(set, MaintainerName("router", fmt.Sprint(i)))
	}
	if len(set) > maxMaintainerBytes+2*len(UnnamedMaintainer) || !HasMaintainer(set, UnnamedMaintainer) {
		t.Errorf("%d bytes: %s", len(set), set)
	}
}
