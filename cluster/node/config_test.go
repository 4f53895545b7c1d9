package node

import (
	"strings"
	"testing"
)

// A node name must be usable in a URL path, or the member could never be removed.
func TestNodeNames(t *testing.T) {
	for name, ok := range map[string]bool{"n1": true, "näme:7.x%2F": true, "a/b": false, "/": false, "a b": false, "": false} {
		cfg := Defaults()
		cfg.Name, cfg.Cluster = name, &ClusterConfig{Data: "d", Label: "c", Weight: 1, Replicas: 1}
		if err := cfg.Validate(); (err == nil) != ok || !ok && !strings.Contains(err.Error(), "name") {
			t.Errorf("%q: %v", name, err)
		}
	}
}
