package registry

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
)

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
