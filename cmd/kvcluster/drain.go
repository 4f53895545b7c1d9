package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type drainCmd struct {
	serverFlags
	Instance string `arg:"" help:"Worker ID."`
	Undo     bool   `help:"Route requests to the worker again."`
	By       string `help:"Whose drain to set or undo: operator or discovery." enum:"operator,discovery" default:"operator"`
	JSON     bool   `help:"Print the response as JSON." name:"json"`
}

// Help explains what a drain changes.
func (drainCmd) Help() string {
	return `The proxy and the picker stop sending the worker new requests at their next refresh, and requests
in flight finish. The worker keeps its blocks, its stream and its scores. A drain lasts until it
is undone or the worker is unregistered.

Discovery drains unready and terminating pods by itself, and undoes only its own drains.

Examples:
  kvcluster drain 7
  kvcluster drain --undo 7`
}

// Run changes the drain and prints the worker's state.
func (c *drainCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	verb, change := "drain", cl.Drain
	if c.Undo {
		verb, change = "undrain", cl.Undrain
	}
	name := client.Printable(c.Instance)
	state, err := change(a.ctx, api.ID(c.Instance), c.By)
	switch {
	case err != nil:
		return fmt.Errorf("%s %s: %w", verb, name, err)
	case c.JSON:
		return json.NewEncoder(a.stdout).Encode(state)
	case !state.Draining:
		_, err = fmt.Fprintf(a.stdout, "%s is routable\n", name)
	case c.Undo:
		_, err = fmt.Fprintf(a.stdout, "%s is still %s\n", name, drainRemark(state.DrainedBy))
	default:
		_, err = fmt.Fprintf(a.stdout, "%s is %s; it keeps its blocks and gets no new requests\n", name, drainRemark(state.DrainedBy))
	}
	return err
}

func drainRemark(by []string) string {
	return "drained by " + client.Printable(strings.Join(by, " and "))
}
