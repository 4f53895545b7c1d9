package differential

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

func TestOpListReference(t *testing.T) { checkGeneratedOpList(t, references()) }

func checkGeneratedOpList(t *testing.T, setup Setup) {
	tr, err := trace.Generate(trace.DefaultGenerate(600))
	if err != nil {
		t.Fatal(err)
	}
	checkOpList(t, setup, tr, oplist.Config{Copies: 2, Workers: 12, Capacity: 500})
}

func checkOpList(t *testing.T, setup Setup, tr *trace.Trace, cfg oplist.Config) {
	l, err := oplist.Build(tr, cfg)
	if err != nil {
		t.Fatal(err)
	}
	got, err := OpList(setup, l, true)
	if err != nil {
		t.Fatal(err)
	}
	if want := l.Expected(); got != want {
		t.Errorf("answers %+v, want %+v", got, want)
	}
}
