package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
)

type replicasCmd struct {
	serverFlags
	Count *int `arg:"" optional:"" help:"New replication factor, 1 to 7."`
}

// Help shows both uses.
func (replicasCmd) Help() string {
	return `The cluster adds or drops replicas in the background. It keeps at most one per node.

Examples:
  kvcluster replicas
  kvcluster replicas 3`
}

// Run prints or changes the replication factor.
func (c *replicasCmd) Run(a *app) error {
	if c.Count != nil {
		c.role = auth.Admin
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	var r api.Replicas
	if c.Count == nil {
		if err = cl.Get(a.ctx, "/replicas", nil, &r); err == nil {
			_, err = fmt.Fprintln(a.stdout, r.Replicas)
		}
		return err
	}
	if err := cl.Post(a.ctx, fmt.Sprintf("/replicas?count=%d", *c.Count), nil, &r); err != nil {
		return err
	}
	_, err = fmt.Fprintf(a.stdout, "the replication factor is %d; follow the moves with kvcluster shards\n", r.Replicas)
	return err
}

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

type recoverCmd struct {
	Directory string `arg:"" help:"Data directory of a stopped node." type:"path"`
	Write     bool   `help:"Rewrite the directory. Without it, only show what the directory has."`
}

// Help gives the procedure.
func (recoverCmd) Help() string {
	return `Use it only when a quorum of data directories is lost for good. Stop all nodes and recover ONE
directory, the one with the highest Raft index. Its node becomes the only member of a new cluster
with the same workers, and rebuilds the index from the engines' replay. Start the other nodes
with empty directories.

Examples:
  kvcluster recover /var/lib/kvcluster
  kvcluster recover /var/lib/kvcluster --write`
}

// Run inspects or rewrites the directory.
func (c *recoverCmd) Run(a *app) error {
	r, err := node.Recover(c.Directory, c.Write, a.log)
	if err != nil {
		return err
	}
	var members []string
	for _, m := range r.View.Members {
		members = append(members, client.Printable(m.Name))
	}
	next := "nothing was changed; add --write to make %s the only member of a new cluster"
	if c.Write {
		next = "%s is now the only member of a new cluster; start it, then start the other nodes with empty data directories"
	}
	_, err = fmt.Fprintf(a.stdout, "Raft index %d, %d workers, members %s\n"+next+"\n",
		r.View.Index, len(r.View.Catalog.Workers()), strings.Join(members, ", "), client.Printable(r.Node))
	return err
}
