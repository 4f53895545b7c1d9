package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type missesCmd struct {
	serverFlags
	Model string `help:"Only this model." short:"m"`
	JSON  bool   `help:"Print the response of GET /misses." name:"json"`
}

// Help explains the terms.
func (missesCmd) Help() string {
	return `Splits the prompt tokens of each model's recent queries by what the best worker had of them.
The models that lose most come first.

Terms:
  device, host, disk, pool   held in that tier
  evicted          held before, and no longer held
  changed prefix   queried before, but after other tokens, such as a timestamp
  new              not queried before
  unknown          not scored or never stored, the history is too short, or several fit
  hit rate         the held share, without the requests that went to another worker
  capacity         the best possible hit rate with multiples of what the workers hold now

Examples:
  kvcluster misses
  kvcluster misses --model llama
  kvcluster misses --json | jq '.models[] | {model_name, hit_rate, cause}'`
}

// Run prints the figures, or why there are none.
func (c *missesCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var raw json.RawMessage
	err = cl.Get(a.ctx, "/misses", url.Values{"model": {c.Model}}, &raw)
	if errors.Is(err, client.ErrNotFound) && c.Model != "" {
		return cmp.Or(c.requireModel(a.ctx, cl), err)
	}
	if err != nil {
		return err
	}
	var misses api.Misses
	if err := json.Unmarshal(raw, &misses); err != nil {
		return fmt.Errorf("unexpected response from /misses: %w", err)
	}
	if c.Model != "" && len(misses.Models) == 0 {
		if err := c.requireModel(a.ctx, cl); err != nil {
			return err
		}
	}
	switch {
	case c.JSON:
		_, err = a.stdout.Write(append(raw, '\n'))
	case len(misses.Models) > 0:
		err = live.Misses(a.stdout, misses.Models, c.Model != "")
	case misses.Unavailable != "":
		err = fmt.Errorf("the cluster cannot measure misses: %s", client.Printable(misses.Unavailable))
	default:
		_, err = fmt.Fprint(a.stdout, noMissesYet)
	}
	return err
}

const noMissesYet = `No figures yet. They appear about 5 s after a router's first query.
Send requests through your router, and run this again. kvcluster query does not count.
If requests are arriving, check that their router queries this cluster.
`

// requireModel keeps a mistyped name from looking like an idle model.
func (c *missesCmd) requireModel(ctx context.Context, cl *client.Client) error {
	var workers []api.Worker
	if err := cl.Get(ctx, "/workers", url.Values{"streams": {"false"}}, &workers); err != nil {
		return err
	}
	if slices.ContainsFunc(workers, func(w api.Worker) bool { return w.Model == c.Model }) {
		return nil
	}
	return fmt.Errorf("%w: no worker has the model %q; kvcluster workers lists the models", client.ErrNotFound, c.Model)
}
