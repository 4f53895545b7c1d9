package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/transport"
)

// startProfiles saves CPU profiles of the running nodes until stop. A profile's length is fixed in advance, so each
// node gets a series. The one that stop interrupts is shorter than the rest at the end of a phase.
func (r *fleetRun) startProfiles(ctx context.Context) (stop func() error) {
	if r.keep == "" {
		return func() error { return nil }
	}
	ctx, cancel := context.WithCancel(ctx)
	route := fmt.Sprint("profile?seconds=", math.Ceil(r.cfg.Window.Seconds()/2))
	var g errgroup.Group
	for i, address := range r.cluster.pprof {
		prefix := filepath.Join(r.keep, r.phase+"-"+nodeName(i))
		g.Go(func() error {
			for part := 1; ctx.Err() == nil; {
				profile, err := fetchProfile(ctx, address, route)
				if err != nil { // the node does not run, or not yet
					_ = transport.Sleep(ctx, pollInterval/5) // the loop checks ctx
					continue
				}
				if err := os.WriteFile(fmt.Sprintf("%s-%02d.pprof", prefix, part), profile, 0o644); err != nil {
					return err
				}
				part++
			}
			return nil
		})
	}
	return func() error {
		cancel()
		return g.Wait()
	}
}

func fetchProfile(ctx context.Context, address, route string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, harness.ReadyTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/debug/pprof/"+route, nil)
	if err != nil {
		return nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", req.URL, res.Status)
	}
	return io.ReadAll(res.Body)
}

// keepHeaps saves a heap profile of each node.
func (r *fleetRun) keepHeaps(ctx context.Context) error {
	if r.keep == "" {
		return nil
	}
	for _, n := range r.cluster.nodes() {
		profile, err := fetchProfile(ctx, n.Pprof, "heap")
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(r.keep, r.phase+"-"+n.Name+".heap"), profile, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// keepLogs appends the logs of a cluster's directory to those of the run.
func (r *fleetRun) keepLogs(dir string) error {
	if r.keep == "" {
		return nil
	}
	logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, log := range logs {
		err = errors.Join(err, appendFile(filepath.Join(r.keep, filepath.Base(log)), log))
	}
	return err
}

func appendFile(to, from string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(to, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Close())
}
