package main

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/live"
	"github.com/kvcluster/kvcluster/router/client"
)

type statusCmd struct {
	serverFlags
	JSON bool `help:"Print the response of GET /status." name:"json"`
}

// Help shows the use in scripts.
func (statusCmd) Help() string {
	return `Lists problems first and reports whether the cluster can tolerate a node failure.
A starting node reports what it is waiting for.

Examples:
  kvcluster status
  kvcluster status --json | jq .ready,.cannot_lose`
}

// Run prints one page.
func (c *statusCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var starting *client.Starting // has a status, if nothing else
	if c.JSON {
		var raw json.RawMessage
		err := cl.Get(a.ctx, "/status", nil, &raw)
		if errors.As(err, &starting) {
			raw, err = starting.Body, nil
		}
		if err != nil {
			return err
		}
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	before, now, err := live.Look(a.ctx, cl)
	if errors.As(err, &starting) {
		_, err = fmt.Fprintf(a.stdout, "kvcluster  %s  %s  NOT READY\n\n  health    %s\n", starting.Node, starting.Base, starting.Waits())
		return err
	}
	if err != nil {
		return err
	}
	return live.Table(a.stdout, cl.Base(), before, now, 20)
}
