package main

import (
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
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
