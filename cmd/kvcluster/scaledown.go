package main

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/kvcluster/kvcluster/router/discovery"
)

// scaledAway returns node.ClusterConfig.ScaledAway for the node of a name.
func (f *clusterFlags) scaledAway(name string, log *slog.Logger) (func(context.Context) bool, error) {
	switch {
	case f.LeaveOnShutdown && f.StatefulSet != "":
		return nil, fmt.Errorf("--leave-on-shutdown conflicts with --stateful-set %s; give only one", f.StatefulSet)
	case f.StatefulSet == "":
		return nil, nil
	}
	kube, namespace, err := loadKubeconfig("")
	if err != nil {
		return nil, fmt.Errorf("--stateful-set needs the pod's service account or KUBECONFIG: %w", err)
	}
	kube.UserAgent = "kvcluster/" + version
	pod, err := discovery.NewSetPod(kube, namespace, f.StatefulSet, name)
	if err != nil {
		return nil, fmt.Errorf("--stateful-set: %w", err)
	}
	return func(ctx context.Context) bool {
		away, err := pod.ScaledAway(ctx)
		if err != nil {
			log.Warn("cannot tell whether this pod was scaled away, so it stays a member until --remove-after", "error", err)
		}
		return away
	}, nil
}
