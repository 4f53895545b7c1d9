package registry

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
)

// The API server is asked to end each watch after watchFor. One that lasts until watchLimit is dead: a proxy may
// respond to pings although it has lost its own connection.
const (
	watchFor   = 30 * time.Second
	watchLimit = watchFor + 15*time.Second
)

var errSilentWatch = errors.New("the API server has fallen silent; check the network and any proxy before it")

// follow passes each change to set. A deleted object has the zero value. It returns nil if a new list is needed.
func follow[T any](ctx context.Context, api dynamic.ResourceInterface, selector, version string, read func(*unstructured.Unstructured) T,
	set func(name string, object T)) error {
	apply := func(event watch.EventType, u *unstructured.Unstructured) {
		version = u.GetResourceVersion()
		switch event {
		case watch.Added, watch.Modified:
			set(u.GetName(), read(u))
		case watch.Deleted:
			var none T
			set(u.GetName(), none)
		}
	}
	for {
		began := time.Now()
		err := watchOnce(ctx, api, selector, version, apply)
		switch {
		case ctx.Err() != nil, apierrors.IsResourceExpired(err), apierrors.IsGone(err):
			return nil
		case err != nil:
			return fmt.Errorf("watch: %w", err)
		case time.Since(began) < watchFor-time.Second: // the server may have restarted with other data
			return nil
		}
	}
}

func watchOnce(ctx context.Context, api dynamic.ResourceInterface, selector, version string, apply func(watch.EventType, *unstructured.Unstructured)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, watchLimit, errSilentWatch)
	defer cancel()
	w, err := api.Watch(ctx, metav1.ListOptions{
		LabelSelector:       selector,
		ResourceVersion:     version,
		TimeoutSeconds:      new(int64(watchFor / time.Second)),
		AllowWatchBookmarks: true,
	})
	if err != nil {
		return err
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		if ctx.Err() != nil {
			break
		}
		if event.Type == watch.Error {
			return apierrors.FromObject(event.Object)
		}
		if u, ok := event.Object.(*unstructured.Unstructured); ok {
			apply(event.Type, u)
		}
	}
	return context.Cause(ctx)
}
