package discovery

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// scaleTimeout bounds ScaledAway, which delays a shutdown. scaleRetry is the delay between its attempts.
const scaleTimeout, scaleRetry = 5 * time.Second, 500 * time.Millisecond

// SetPod is a pod of a StatefulSet whose ordinals begin at 0.
type SetPod struct {
	sets    dynamic.ResourceInterface
	set     string
	ordinal int64
}

// NewSetPod returns the pod of a name. It makes no request.
func NewSetPod(kube *rest.Config, namespace, set, pod string) (*SetPod, error) {
	suffix, ok := strings.CutPrefix(pod, set+"-")
	ordinal, err := strconv.ParseUint(suffix, 10, 31)
	if !ok || err != nil {
		return nil, fmt.Errorf("%q is no pod of the StatefulSet %q: expected a name such as %s-0", pod, set, set)
	}
	client, err := dynamic.NewForConfig(kube)
	if err != nil {
		return nil, err
	}
	sets := client.Resource(schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "statefulsets"})
	return &SetPod{sets.Namespace(namespace), set, int64(ordinal)}, nil
}

// ScaledAway reports whether the set goes on without the pod. That is false for a set that was deleted or scaled
// to zero: the whole cluster then stops, and keeps its data.
func (p *SetPod) ScaledAway(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	for {
		scale, err := p.sets.Get(ctx, p.set, metav1.GetOptions{}, "scale")
		switch {
		case err == nil:
			replicas, _, _ := unstructured.NestedInt64(scale.Object, "spec", "replicas") // omitted if 0
			return replicas > 0 && p.ordinal >= replicas, nil
		case apierrors.IsNotFound(err):
			return false, nil
		case apierrors.IsForbidden(err), apierrors.IsUnauthorized(err):
			return false, err
		}
		select {
		case <-ctx.Done():
			return false, err
		case <-time.After(scaleRetry):
		}
	}
}
