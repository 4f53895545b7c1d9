//go:build ondemand

package differential

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// Package oplist checks that this list's expected answers are the published ones.
func TestPublicTraceOpList(t *testing.T) {
	tr, err := trace.ReadFile(filepath.Join(os.Getenv("KVCLUSTER_TEST_TRACES"), oplist.Conversation))
	if err != nil {
		t.Fatal(err)
	}
	for name, setup := range map[string]Setup{"reference": references(), "tree": trees(t, 2)} {
		t.Run(name, func(t *testing.T) { checkOpList(t, setup, tr, oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}) })
	}
}
