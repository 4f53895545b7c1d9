package main

import (
	"encoding/json"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
)

type snapshotCmd struct {
	serverFlags
	JSON bool `help:"Print the response of POST /snapshot." name:"json"`
}

// Help explains the purpose of snapshots.
func (snapshotCmd) Help() string {
	return `Nodes also write a snapshot every --snapshot-every and at shutdown. After a full restart,
the cluster loads its snapshots and replays newer events from the engines.

Examples:
  kvcluster snapshot
  kvcluster snapshot --server http://n2:8090
  kvcluster snapshot --json | jq '.bytes / .held_blocks'`
}

// Run requests a snapshot and prints its size and duration.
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
	_, err = fmt.Fprintf(a.stdout, "wrote %s in %.2f s: %s blocks, %s\n", s.Path, s.Seconds, live.Count(float64(s.Blocks)), live.Size(uint64(s.Bytes)))
	return err
}
