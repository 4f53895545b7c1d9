package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type unregisterCmd struct {
	serverFlags
	Instance string  `arg:"" help:"Worker id."`
	Model    string  `help:"Unregister the worker only if it has this model." short:"m"`
	Group    string  `help:"Unregister the worker only if it is in this routing group." short:"g"`
	Rank     *uint32 `help:"Unregister only this rank. Removing the last rank removes the worker." short:"r"`
	JSON     bool    `help:"Print the response as JSON." name:"json"`
}

// Help shows the two uses.
func (unregisterCmd) Help() string {
	return `Without --rank, all ranks of the worker are unregistered.

Examples:
  kvcluster unregister 7
  kvcluster unregister 7 --rank 1`
}

// Run removes a worker or a rank; it returns when its blocks are gone.
func (c *unregisterCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	name := client.Printable(c.Instance)
	response, err := c.unregister(a, cl)
	if err != nil {
		return fmt.Errorf("unregister %s: %w", name, err)
	}
	if c.JSON {
		_, err = a.stdout.Write(append(response, '\n'))
		return err
	}
	if c.Rank != nil {
		name = fmt.Sprintf("%s rank %d", name, *c.Rank)
	}
	_, err = fmt.Fprintf(a.stdout, "unregistered %s; its blocks are gone from the index\n", name)
	return err
}

func (c *unregisterCmd) unregister(a *app, cl *client.Client) (response []byte, err error) {
	// The API needs the model, and without the group it would remove all ranks.
	if c.Model == "" || c.Rank != nil && c.Group == "" {
		w, err := lookUpWorker(a, cl, c.Instance)
		if err != nil {
			return nil, err
		}
		c.Model = cmp.Or(c.Model, w.Model)
		c.Group = cmp.Or(c.Group, w.Group)
	}
	body := map[string]any{"instance_id": api.ID(c.Instance), "model_name": c.Model}
	if c.Group != "" {
		body["routing_group"] = c.Group
	}
	if c.Rank != nil {
		body["dp_rank"] = *c.Rank
	}
	err = cl.Post(a.ctx, "/unregister", body, &response)
	if errors.Is(err, client.ErrNotFound) && c.Group == "" { // the API also says that of another model's worker
		if w, lookUpErr := lookUpWorker(a, cl, c.Instance); lookUpErr == nil {
			err = fmt.Errorf("%w for model %q; its model is %q", err, c.Model, w.Model)
		}
	}
	return response, err
}

func lookUpWorker(a *app, cl *client.Client, instance string) (api.Worker, error) {
	var workers []api.Worker
	err := cl.Get(a.ctx, "/workers", url.Values{"streams": {"false"}, "instance_id": {instance}}, &workers)
	if err != nil {
		return api.Worker{}, err
	}
	i := slices.IndexFunc(workers, func(w api.Worker) bool { return w.Instance == api.ID(instance) })
	if i < 0 {
		return api.Worker{}, fmt.Errorf("%w; kvcluster workers lists the IDs", client.ErrNotFound)
	}
	return workers[i], nil
}
