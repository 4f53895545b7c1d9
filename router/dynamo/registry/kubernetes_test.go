package registry

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
)

// fadingServer sends one event per watch. It ends the watch on time, except after its last event.
type fadingServer struct {
	dynamic.ResourceInterface
	events   []watch.EventType
	versions []string // at which the watches began
}

func (s *fadingServer) Watch(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
	object := &unstructured.Unstructured{}
	object.SetName("a")
	object.SetResourceVersion(options.ResourceVersion + "+")
	results := make(chan watch.Event, 1)
	results <- watch.Event{Type: s.events[len(s.versions)], Object: object}
	s.versions = append(s.versions, options.ResourceVersion)
	var timeout <-chan time.Time
	if options.TimeoutSeconds != nil && len(s.versions) < len(s.events) {
		timeout = time.After(time.Duration(*options.TimeoutSeconds) * time.Second)
	}
	go func() {
		defer close(results)
		select {
		case <-timeout:
		case <-ctx.Done():
		}
	}()
	return watch.NewProxyWatcher(results), nil
}

func TestAWatchIsRenewedUntilItFallsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		server := &fadingServer{events: []watch.EventType{watch.Added, watch.Bookmark, watch.Deleted}}
		var changes []string
		err := follow(ctx, server, "", "1", (*unstructured.Unstructured).GetName, func(_, object string) { changes = append(changes, object) })
		if err == nil || ctx.Err() != nil {
			t.Errorf("the silence was not reported: %v", err)
		}
		if !slices.Equal(server.versions, []string{"1", "1+", "1++"}) || !slices.Equal(changes, []string{"a", ""}) {
			t.Errorf("watched from %q, and got %q", server.versions, changes)
		}
	})
}
