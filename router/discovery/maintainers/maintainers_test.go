package maintainers

import (
	"fmt"
	"testing"
)

func TestWorkerGoesWithItsLastName(t *testing.T) {
	a := Name("router", "a,"+Operator)
	b := Name("router", "a")
	set := With(With(With("", a), b), a)
	set, removedA := Without(set, a)
	_, again := Without(set, a)
	rest, removedB := Without(set, b)
	if !removedA || again || set != b || !removedB || rest != "" {
		t.Errorf("%q, then %q; removed %v, %v, %v", set, rest, removedA, again, removedB)
	}
	for _, lasting := range []string{Operator, Unnamed} {
		if rest, _ := Without(With(lasting, a), a); rest != lasting {
			t.Errorf("%q became %q", lasting, rest)
		}
	}
	if _, removed := Without(Unnamed, Unnamed); removed {
		t.Error("an unnamed process has removed another's entry")
	}
}

func TestSetIsBounded(t *testing.T) {
	set := ""
	for i := range 1000 {
		set = With(set, Name("router", fmt.Sprint(i)))
	}
	if len(set) > maxBytes+2*len(Unnamed) || !Has(set, Unnamed) {
		t.Errorf("%d bytes: %s", len(set), set)
	}
}
