package registry

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// Dynamo's watchers select by this label alone.
const discoveryLabel = "nvidia.com/dynamo-discovery-enabled=true"

// chosenAnnotation holds Note.Chosen, because a record of Dynamo can have no note here.
const chosenAnnotation = "kvcluster-chosen"

var (
	metadataResource = schema.GroupVersionResource{Group: "nvidia.com", Version: "v1alpha1", Resource: "dynamoworkermetadatas"}
	sliceResource    = schema.GroupVersionResource{Group: "discovery.k8s.io", Version: "v1", Resource: "endpointslices"}
	podResource      = schema.GroupVersionResource{Version: "v1", Resource: "pods"}
)

// Pod identifies the pod of this process.
type Pod struct {
	Namespace, Name, UID string
	// Container is set if Dynamo counts the readiness of containers, and not that of pods.
	Container string
}

// owner is a DynamoWorkerMetadata resource of one pod. It counts while that pod or container is ready.
type owner struct{ resource, podUID string }

func resourceName(pod, container string) string {
	if container == "" || container == "main" {
		return pod
	}
	return pod + "-" + container
}

// kubernetes keeps the records of each pod in one DynamoWorkerMetadata resource.
type kubernetes struct {
	pod       Pod
	metadata  dynamic.ResourceInterface
	readiness dynamic.ResourceInterface // EndpointSlices, or pods if containers count
	applied   []byte                    // the latest announcement

	mu        sync.Mutex          // guards the fields below
	resources map[string]resource // by name
	readyIn   map[string][]owner  // by EndpointSlice or pod
	ready     map[owner]int       // how often each is in readyIn
}

type resource struct {
	podUID  string
	records map[Key]*Record
}

// NewKubernetes returns the back end for the namespace of pod.
func NewKubernetes(cfg *rest.Config, pod Pod) (Backend, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = -1 // writes are sequential, and requests may fail while one waits
	client, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	readiness := sliceResource
	if pod.Container != "" {
		readiness = podResource
	}
	return &kubernetes{pod: pod, metadata: client.Resource(metadataResource).Namespace(pod.Namespace), readiness: client.Resource(readiness).Namespace(pod.Namespace)}, nil
}

func (*kubernetes) Close() {}

// Moves is false, because a record counts only as long as the pod that announced it.
func (*kubernetes) Moves() bool { return false }

func (k *kubernetes) Follow(ctx context.Context, t *Table) error {
	began := time.Now()
	resources, metadataVersion, err := list(ctx, k.metadata, "", readResource)
	if err != nil {
		return fmt.Errorf("list %s: %w", metadataResource.Resource, err)
	}
	readyIn, readinessVersion, err := list(ctx, k.readiness, discoveryLabel, readReady)
	if err != nil {
		return fmt.Errorf("list the ready pods: %w", err)
	}
	t.replace(k.reset(resources, readyIn), began)

	// The end of either watch ends both.
	ctx, cancel := context.WithCancel(ctx)
	var watches errgroup.Group
	watches.Go(func() error {
		defer cancel()
		return follow(ctx, k.metadata, "", metadataVersion, readResource, func(name string, r resource) { k.setResource(t, name, r) })
	})
	watches.Go(func() error {
		defer cancel()
		return follow(ctx, k.readiness, discoveryLabel, readinessVersion, readReady, func(name string, ready []owner) { k.setReady(t, name, ready) })
	})
	return watches.Wait()
}

// reset installs complete lists, and returns their records.
func (k *kubernetes) reset(resources map[string]resource, readyIn map[string][]owner) map[Key]*Record {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.resources, k.readyIn, k.ready = resources, readyIn, map[owner]int{}
	for _, owners := range readyIn {
		for _, o := range owners {
			k.ready[o]++
		}
	}
	records := map[Key]*Record{}
	for name := range resources {
		k.join(records, name)
	}
	return records
}

// join adds a resource's records, which are nil unless its pod is ready. A presence record always counts, because a
// query server is unready while it loads. A Choice has no pod. The caller holds k.mu.
func (k *kubernetes) join(records map[Key]*Record, name string) {
	r := k.resources[name]
	for key, record := range r.records {
		if k.ready[owner{name, r.podUID}] == 0 && record.Endpoint != PresenceEndpoint && record.Type != Choice {
			record = nil
		}
		records[key] = record
	}
}

func (k *kubernetes) setResource(t *Table, name string, r resource) {
	k.mu.Lock()
	defer k.mu.Unlock()
	records := map[Key]*Record{}
	for key := range k.resources[name].records {
		records[key] = nil
	}
	k.resources[name] = r
	if len(r.records) == 0 {
		delete(k.resources, name)
	}
	k.join(records, name)
	t.update(records)
}

func (k *kubernetes) setReady(t *Table, name string, ready []owner) {
	k.mu.Lock()
	defer k.mu.Unlock()
	records := map[Key]*Record{}
	for _, o := range ready {
		k.ready[o]++
		if k.ready[o] == 1 {
			k.join(records, o.resource)
		}
	}
	for _, o := range k.readyIn[name] {
		k.ready[o]--
		if k.ready[o] == 0 {
			delete(k.ready, o)
			k.join(records, o.resource)
		}
	}
	k.readyIn[name] = ready
	if len(ready) == 0 {
		delete(k.readyIn, name)
	}
	t.update(records)
}

func list[T any](ctx context.Context, api dynamic.ResourceInterface, selector string, read func(*unstructured.Unstructured) T) (objects map[string]T, version string, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	objects = map[string]T{}
	for options := (metav1.ListOptions{LabelSelector: selector, Limit: 500}); ; {
		page, err := api.List(ctx, options)
		if err != nil {
			return nil, "", err
		}
		for i := range page.Items {
			objects[page.Items[i].GetName()] = read(&page.Items[i])
		}
		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return objects, page.GetResourceVersion(), nil
		}
	}
}

// field returns the value at a path of keys, or the zero value if it is absent or of another type.
func field[T any](object any, path ...string) T {
	for _, key := range path {
		fields, _ := object.(map[string]any)
		object = fields[key]
	}
	value, _ := object.(T)
	return value
}

func readResource(u *unstructured.Unstructured) resource {
	r := resource{records: map[Key]*Record{}}
	for _, ref := range u.GetOwnerReferences() {
		if ref.Kind == "Pod" {
			r.podUID = string(ref.UID)
		}
	}
	for bucket, name := range buckets {
		for key, value := range field[map[string]any](u.Object, "spec", "data", name) {
			if matters(bucket, key) {
				data, _ := json.Marshal(value) // it was decoded from JSON
				record := parse(data)
				record.Note.Chosen = record.Note == Note{} && field[string](u.Object, "metadata", "annotations", chosenAnnotation) != ""
				r.records[Key{u.GetName(), bucket, key}] = record
			}
		}
	}
	return r
}

// readReady returns the ready pods of an EndpointSlice, or the ready containers of a pod.
func readReady(u *unstructured.Unstructured) (ready []owner) {
	for _, e := range field[[]any](u.Object, "endpoints") {
		if field[bool](e, "conditions", "ready") {
			ready = append(ready, owner{field[string](e, "targetRef", "name"), field[string](e, "targetRef", "uid")})
		}
	}
	for _, c := range field[[]any](u.Object, "status", "containerStatuses") {
		if field[bool](c, "ready") {
			ready = append(ready, owner{resourceName(u.GetName(), field[string](c, "name")), string(u.GetUID())})
		}
	}
	return ready
}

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

const (
	metadataKind = "DynamoWorkerMetadata"
	// choiceResource holds the choices. It has no pod, so Dynamo ignores it and Kubernetes keeps it.
	choiceResource = "kvcluster-switch-state"
	// dynamoManager is the field manager of Dynamo's processes.
	dynamoManager = "dynamo-worker"
)

type object = map[string]any

// Announce uses server-side apply, which leaves alone the records of a Dynamo process in the same pod.
func (k *kubernetes) Announce(ctx context.Context, _ *Table, endpoints []*Record, _ []Key) error {
	name, records, present := resourceName(k.pod.Name, k.pod.Container), object{}, true
	k.mu.Lock()
	for _, r := range endpoints {
		records[r.Key()] = r
		present = present && k.resources[name].records[Key{name, endpointBucket, r.Key()}] != nil
	}
	k.mu.Unlock()
	// The reference equals Dynamo's. Changing one may need the permission to delete the resource.
	pod := object{"apiVersion": "v1", "kind": "Pod", "name": k.pod.Name, "uid": k.pod.UID, "controller": name == k.pod.Name, "blockOwnerDeletion": false}
	body, err := json.Marshal(object{
		"apiVersion": metadataResource.GroupVersion().String(), "kind": metadataKind,
		"metadata": object{"name": name, "ownerReferences": []object{pod}},
		"spec":     object{"data": object{buckets[endpointBucket]: records}},
	})
	if err != nil || present && bytes.Equal(body, k.applied) {
		return err
	}
	k.applied = nil // a write that fails may still take effect
	if _, err = k.metadata.Patch(ctx, name, types.ApplyPatchType, body, metav1.PatchOptions{FieldManager: "kvcluster", Force: new(true)}); err == nil {
		k.applied = body
	}
	return err
}

func (k *kubernetes) Replace(ctx context.Context, key Key, old, next *Record) error {
	if next == nil || next.Type == Fallback {
		return k.merge(ctx, key.Resource, recordPatch(key, next))
	}
	if next.Type == Choice {
		return k.storeChoice(ctx, key, next)
	}
	return k.restore(ctx, key, next.LeadingTo(next.Target(), Note{}))
}

func recordPatch(key Key, r *Record) object {
	return object{"spec": object{"data": object{buckets[key.Bucket]: object{key.Name: r}}}}
}

// merge does nothing if the resource is gone.
func (k *kubernetes) merge(ctx context.Context, name string, patch object) error {
	body, err := json.Marshal(patch)
	if err == nil {
		_, err = k.metadata.Patch(ctx, name, types.MergePatchType, body, metav1.PatchOptions{})
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func newResource(name string, data object) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: object{
		"apiVersion": metadataResource.GroupVersion().String(),
		"kind":       metadataKind,
		"metadata":   object{"name": name},
		"spec":       object{"data": data},
	}}
}

func (k *kubernetes) storeChoice(ctx context.Context, key Key, r *Record) error {
	_, err := k.metadata.Create(ctx, newResource(choiceResource, object{buckets[endpointBucket]: object{}}), metav1.CreateOptions{})
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return err
	}
	return k.merge(ctx, choiceResource, recordPatch(key, r))
}

// restore returns an Endpoint to the resource of Dynamo's indexer. It writes under Dynamo's field manager, because
// Dynamo could not withdraw a record that has another.
func (k *kubernetes) restore(ctx context.Context, key Key, r *Record) error {
	found, err := k.metadata.List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + key.Resource}) // the chart's Role lacks get
	if err != nil || len(found.Items) == 0 {
		return err
	}
	current := found.Items[0]
	data := object{}
	maps.Copy(data, field[object](current.Object, "spec", "data"))
	delete(data, buckets[storedBucket]) // Dynamo's next write must not remove the Fallback
	endpoints := object{key.Name: r}
	for name, endpoint := range field[object](data, buckets[endpointBucket]) {
		if field[object](endpoint, "kvcluster") == nil { // a sidecar's records remain its own
			endpoints[name] = endpoint
		}
	}
	data[buckets[endpointBucket]] = endpoints
	next := newResource(key.Resource, data)
	next.SetOwnerReferences(current.GetOwnerReferences())
	next.SetLabels(current.GetLabels())
	next.SetResourceVersion(current.GetResourceVersion())
	_, err = k.metadata.Apply(ctx, key.Resource, next, metav1.ApplyOptions{FieldManager: dynamoManager, Force: true})
	if apierrors.IsConflict(err) {
		return ErrChanged
	}
	return err
}
