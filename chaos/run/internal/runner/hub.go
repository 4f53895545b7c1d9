package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

// spec is the work of one hub process: one cluster and its faults.
type spec struct {
	Name, Dir, Binary string
	Seed              uint64
	Units             []unit
}

func (s spec) historyFile() string { return filepath.Join(s.Dir, s.Name+".history.json.gz") }

// ServeHub runs a cluster and exits, if Run started this process for that. A program that
// calls Run must call it first.
func ServeHub() { rig.ServeHub(serveHub) }

// serveHub injects faults until all are done or the cluster does not recover, and saves the history.
func serveHub(ctx context.Context, path string) error {
	var s spec
	raw, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(raw, &s)
	}
	if err != nil {
		return err
	}
	c, err := startCluster(ctx, s)
	if err != nil {
		return fmt.Errorf("start the cluster: %w", err)
	}
	for _, step := range slices.Concat(s.Units...) {
		f, err := c.inject(ctx, step)
		result := fmt.Sprintf("settled after %.1f s", (c.traffic.Now() - f.End).Seconds())
		if err != nil {
			result = "FAILED: " + err.Error()
		}
		fmt.Printf("%s %s %s of %s for %.1f s (%s): %s\n", time.Now().Format(time.TimeOnly), s.Name, f.Kind,
			strings.Join(f.Targets, ","), (f.End - f.Start).Seconds(), f.Evidence, result)
		if err != nil {
			c.saveState(ctx)
			break
		}
	}
	return c.traffic.Stop().Save(s.historyFile())
}

// saveState keeps each node's view of a cluster that did not recover, as far as the nodes respond.
func (c *cluster) saveState(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	for _, n := range c.nodes {
		for _, route := range []string{"status", "members", "shards", "workers", "metrics"} {
			if body, err := get[[]byte](ctx, n, "/"+route); err == nil {
				_ = os.WriteFile(filepath.Join(c.dir, n.name+"."+route), body, 0o644)
			}
		}
	}
}

// runHub runs s in a copy of this program, inside new namespaces.
func runHub(ctx context.Context, s spec) (*check.History, error) {
	raw, err := json.Marshal(s)
	path := filepath.Join(s.Dir, "schedule.json")
	if err := errors.Join(err, os.Mkdir(s.Dir, 0o755), os.WriteFile(path, raw, 0o644)); err != nil {
		return nil, err
	}
	switch err := rig.RunHub(ctx, path); {
	case errors.Is(err, netlab.ErrPrivileges):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("cluster %s (logs in %s): %w", s.Name, s.Dir, err)
	}
	return check.LoadHistory(s.historyFile())
}
