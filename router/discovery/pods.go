package discovery

import (
	"context"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	annotationPrefix = "kvcluster/"
	pageSize         = 500
	listTimeout      = time.Minute
)

// roleLabel is llm-d's. Values other than encoderLabel and those in roleOfLabel mark engines that serve whole requests.
const roleLabel = "llm-d.ai/role"

// encoderLabel marks an engine that has no KV cache, and ends each request without a token.
const encoderLabel = "encode"

var roleOfLabel = map[string]string{"prefill": api.RolePrefill, "encode-prefill": api.RolePrefill, "decode": api.RoleDecode}

func (p target) prefill() bool { return p.role == api.RolePrefill }

// pod is what discovery reads from a Kubernetes pod.
type pod struct {
	target
	unroutable string // why it must get no new requests; "" = it is ready
}

// target holds the fields that a registration depends on. A change to any of them makes
// discovery ask the engine again.
type target struct {
	id       api.ID
	ip       string // "" = none at the moment
	ended    bool   // all containers have stopped for good, so the IP may belong to another pod
	encoder  bool   // it is never registered
	restarts int64
	role     string // api.RolePrefill, api.RoleDecode or ""
	settings settings
	invalid  string // why the annotations cannot be used
}

func (d *Discoverer) readPod(u *unstructured.Unstructured) pod {
	p := pod{unroutable: whyUnroutable(u)}
	p.id = api.ID(strings.Join([]string{d.cfg.Prefix, u.GetNamespace(), u.GetName(), string(u.GetUID())}, "/"))
	p.role = roleOfLabel[u.GetLabels()[roleLabel]]
	p.encoder = u.GetLabels()[roleLabel] == encoderLabel
	p.ip, _, _ = unstructured.NestedString(u.Object, "status", "podIP")
	phase, _, _ := unstructured.NestedString(u.Object, "status", "phase")
	p.ended = phase == "Succeeded" || phase == "Failed"
	containers, _, _ := unstructured.NestedSlice(u.Object, "status", "containerStatuses")
	for _, c := range containers {
		status, _ := c.(map[string]any)
		n, _, _ := unstructured.NestedInt64(status, "restartCount")
		p.restarts += n
	}
	values := map[string]string{}
	for key, value := range u.GetAnnotations() {
		if name, ok := strings.CutPrefix(key, annotationPrefix); ok {
			values[name] = value
		}
	}
	var err error
	if p.settings, err = d.defaults.with(values); err == nil {
		p.settings, err = p.settings.withServers(u)
	}
	if err == nil {
		err = p.settings.validate()
	}
	if err != nil {
		p.invalid = err.Error()
	}
	return p
}

// whyUnroutable follows the rule of a Service. A terminating pod stays ready during its preStop hook.
func whyUnroutable(u *unstructured.Unstructured) string {
	if u.GetDeletionTimestamp() != nil {
		return "its pod is terminating"
	}
	conditions, _, _ := unstructured.NestedSlice(u.Object, "status", "conditions")
	for _, c := range conditions {
		if condition, _ := c.(map[string]any); condition["type"] == "Ready" && condition["status"] == "True" {
			return ""
		}
	}
	return "its pod is not ready"
}

// namespaceOf returns the namespace in a worker ID, and whether discovery owns the worker.
func (d *Discoverer) namespaceOf(id api.ID) (namespace string, owned bool) {
	parts := strings.Split(string(id), "/")
	if len(parts) != 4 || parts[0] != d.cfg.Prefix {
		return "", false
	}
	return parts[1], true
}

// follow alternates between a full list and a watch of at most Resync. An informer would not
// do: it lists from a cache that may be stale, and never again while its watch seems healthy.
func (d *Discoverer) follow(ctx context.Context, namespace string) {
	var retry backoff
	for {
		version, err := d.list(ctx, namespace)
		if err == nil {
			err = d.watch(ctx, namespace, version)
		}
		if err == nil {
			retry = 0
		}
		delay := retry.next()
		if err != nil && ctx.Err() == nil {
			d.log.Warn("cannot follow pods; workers stay registered. Check the API server and the permission to list and watch pods",
				"namespace", namespace, "error", err, "retry_in", delay)
		}
		if transport.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// list replaces the namespace's pods once all pages have arrived, and returns the resource version.
func (d *Discoverer) list(ctx context.Context, namespace string) (string, error) {
	listing, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	pods := map[api.ID]pod{}
	options := metav1.ListOptions{LabelSelector: d.cfg.Selector, Limit: pageSize}
	for {
		page, err := d.pods.Namespace(namespace).List(listing, options)
		if err != nil {
			return "", fmt.Errorf("list: %w", err)
		}
		for i := range page.Items {
			p := d.readPod(&page.Items[i])
			pods[p.id] = p
		}
		if options.Continue = page.GetContinue(); options.Continue == "" {
			d.replace(ctx, namespace, pods)
			return page.GetResourceVersion(), nil
		}
	}
}

func (d *Discoverer) replace(ctx context.Context, namespace string, pods map[api.ID]pod) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.engines {
		in, _ := d.namespaceOf(id)
		if _, exists := pods[id]; !exists && (namespace == AllNamespaces || in == namespace) {
			d.dropLocked(id)
		}
	}
	for _, p := range pods {
		d.updateLocked(ctx, p)
	}
	if !d.listed[namespace] {
		d.log.Info("watching pods", "namespace", namespace, "selector", d.cfg.Selector, "matching", len(pods))
	}
	d.listed[namespace] = true
	d.notify()
}

// watch applies changes until the next full list is due.
func (d *Discoverer) watch(ctx context.Context, namespace, version string) error {
	watching, cancel := context.WithTimeout(ctx, d.cfg.Resync)
	defer cancel()
	w, err := d.pods.Namespace(namespace).Watch(watching, metav1.ListOptions{LabelSelector: d.cfg.Selector, ResourceVersion: version})
	if err != nil {
		return fmt.Errorf("watch: %w", err)
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		if watching.Err() != nil {
			break
		}
		if event.Type == watch.Error {
			return fmt.Errorf("watch: %w", apierrors.FromObject(event.Object))
		}
		u, ok := event.Object.(*unstructured.Unstructured)
		if !ok || event.Type == watch.Bookmark {
			continue
		}
		p := d.readPod(u)
		d.mu.Lock()
		if event.Type == watch.Deleted { // also sent when the labels no longer match
			d.dropLocked(p.id)
		} else {
			d.updateLocked(ctx, p)
		}
		d.mu.Unlock()
	}
	return nil
}
