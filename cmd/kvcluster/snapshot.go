package main

import (
	"encoding/json"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/live"
	"github.com/kvcluster/kvcluster/router/api"
)

type snapshotCmd struct {
	serverFlags
	JSON bool `help:"Print the response of POST /snapshot." name:"json"`
}

// Help says what a snapshot is for.
func (snapshotCmd) Help() string {
	return `Nodes also write a snapshot every --snapshot-every and at shutdown. After a full restart,
the cluster loads its snapshots and replays newer events from the engines.

Examples:
  kvcluster snapshot
  kvcluster snapshot --server http://n2:8090
  kvcluster snapshot --json | jq '.bytes / .held_blocks'`
}

// Run asks for it and prints what it cost.
func (c *snapshotCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var raw json.RawMessage
	if err := cl.Post(a.ctx, "/snapshot", nil, &raw); err != nil {
		return err
	}
	if c.JSON {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	var s api.Snapshot
	if err := json.Unmarshal(raw, &s); err != nil {
		return fmt.Errorf("unexpected response from /snapshot: %w", err)
	}
	fmt.Fprintf(a.stdout, "%s: %s bytes in %.2f s: %d slots, %d copies, %s held blocks",
		s.Path, live.Count(float64(s.Bytes)), s.Seconds, s.Slots, s.Copies, live.Count(float64(s.Blocks)))
	if s.Blocks > 0 {
		fmt.Fprintf(a.stdout, " (%.1f bytes a block, %.2f s a million)", float64(s.Bytes)/float64(s.Blocks), s.Seconds*1e6/float64(s.Blocks))
	}
	_, err = fmt.Fprintln(a.stdout)
	return err
}
