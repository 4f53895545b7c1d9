package dynamo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
)

// repeat calls fn until the test ends.
func repeat(t *testing.T, fn func()) {
	var running sync.WaitGroup
	running.Go(func() {
		for t.Context().Err() == nil {
			fn()
			time.Sleep(50 * time.Millisecond)
		}
	})
	t.Cleanup(running.Wait)
}

// announced returns the targets of all records, in order.
func announced(root string) (targets []string) {
	paths, _ := filepath.Glob(root + "/v1/instances/*kv%5Findexer%5Fquery*")
	for _, path := range paths {
		record, _ := os.ReadFile(path) // it may just have been removed
		targets = append(targets, gjson.GetBytes(record, "transport.tcp").Str)
	}
	slices.Sort(targets)
	return targets
}

func awaitAnnounced(t *testing.T, root string, want ...string) {
	t.Helper()
	await(t, "the indexers are announced", func() error {
		return expect("records", fmt.Sprint(announced(root)), fmt.Sprint(slices.Sorted(slices.Values(want))))
	})
}

// mockFrontend queries the query servers' records in turn, as Dynamo's does.
type mockFrontend struct {
	blocked sync.Map // the targets that it cannot reach
}

func runFrontend(t *testing.T, root string) *mockFrontend {
	f := new(mockFrontend)
	repeat(t, func() {
		for _, target := range announced(root) {
			if _, blocked := f.blocked.Load(target); !blocked && strings.Contains(target, "/kvcluster/") {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				_, _ = mockdynamo.Ask(ctx, &caller, target, model, nil) // the query server may stop first
				cancel()
			}
		}
	})
	return f
}
