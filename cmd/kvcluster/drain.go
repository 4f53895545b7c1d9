package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	drainPoll = api.ReportInterval / 4
	// maxDrainPeriod catches a wrong unit.
	maxDrainPeriod = 7 * 24 * time.Hour
)

type drainCmd struct {
	serverFlags
	Instance string         `arg:"" help:"Worker ID."`
	Over     *time.Duration `help:"Move its conversations gradually over this time. A later value can only shorten it." placeholder:"DURATION"`
	Wait     time.Duration  `help:"Wait until the engine is safe to stop, and fail after this time." placeholder:"DURATION"`
	Undo     bool           `help:"Route requests to the worker again."`
	By       string         `help:"Whose drain to set or undo: operator or discovery." enum:"operator,discovery" default:"operator"`
	JSON     bool           `help:"Print the response as JSON." name:"json"`
}

// Help explains what a drain changes.
func (drainCmd) Help() string {
	return `The proxy and the picker stop sending the worker new requests at their next refresh, and requests
in flight finish. The worker keeps its blocks, its stream and its scores, so other engines can pull
its conversations. If they cannot, --over spreads the misses over time. Repeat the command to see
what remains. A drain lasts until it is undone or the worker is unregistered.

Discovery drains unready and terminating pods by itself, and undoes only its own drains.

Examples:
  kvcluster drain 7 --wait 10m
  kvcluster drain 7 --over 10m
  kvcluster drain --undo 7`
}

func (c *drainCmd) check() error {
	switch {
	case c.Undo && (c.Over != nil || c.Wait != 0):
		return fmt.Errorf("%w: --undo takes effect at once; omit --over and --wait", errUsage)
	case c.Over != nil && c.By != api.ByOperator:
		return fmt.Errorf("%w: only an operator's drain can be gradual; omit --over or --by", errUsage)
	case c.Over != nil && (*c.Over < 0 || *c.Over > maxDrainPeriod):
		return fmt.Errorf("%w: --over is %v; expected 0s to %v", errUsage, *c.Over, maxDrainPeriod)
	case c.Wait < 0:
		return fmt.Errorf("%w: --wait is %v; expected a positive time, such as 10m", errUsage, c.Wait)
	}
	return nil
}

// Run changes the drain, and prints the worker's state and what remains.
func (c *drainCmd) Run(a *app) error {
	if err := c.check(); err != nil {
		return err
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	name := client.Printable(c.Instance)
	state, err := c.change(a, cl)
	if errors.Is(err, client.ErrNotFound) {
		err = fmt.Errorf("%w; kvcluster workers lists the IDs", err)
	}
	if err != nil && c.Undo {
		return fmt.Errorf("undrain %s: %w", name, err)
	}
	if err != nil {
		return fmt.Errorf("drain %s: %w", name, err)
	}
	progress := a.stdout
	if c.JSON {
		progress = a.stderr
		err = json.NewEncoder(a.stdout).Encode(state)
	} else {
		_, err = fmt.Fprintln(a.stdout, name, c.describe(state))
	}
	if err != nil || c.Undo || c.JSON && c.Wait == 0 {
		return err
	}
	return c.follow(a, cl, progress)
}

func (c *drainCmd) change(a *app, cl *client.Client) (api.Drain, error) {
	switch id := api.ID(c.Instance); {
	case c.Undo:
		return cl.Undrain(a.ctx, id, c.By)
	case c.Over != nil:
		return cl.DrainOver(a.ctx, id, *c.Over)
	default:
		return cl.Drain(a.ctx, id, c.By)
	}
}

func (c *drainCmd) describe(state api.Drain) string {
	remark := drainRemark(state.DrainedBy)
	switch left := time.Until(time.UnixMilli(state.DrainPeriod.End)); {
	case !state.Draining:
		return "is routable"
	case c.Undo:
		return "is still " + remark
	case left > 0:
		return fmt.Sprintf("is %s; it gets no new conversations, and the others move within %v", remark, left.Round(time.Second))
	case c.Over != nil && *c.Over > 0:
		return fmt.Sprintf("is already %s, and gets no new requests; for a new period, first run kvcluster drain --undo", remark)
	}
	return fmt.Sprintf("is %s; it keeps its blocks and gets no new requests", remark)
}

func (c *drainCmd) describeProgress(p drainProgress) string {
	if p.stage == drainUnconfirmed && c.Wait == 0 {
		return p.String() + "; repeat the command, or add --wait 10m"
	}
	return p.String()
}

// follow prints the progress of the drain, and with --wait each change of it.
func (c *drainCmd) follow(a *app, cl *client.Client, out io.Writer) error {
	deadline := time.Now().Add(c.Wait)
	for printed := ""; ; {
		p, err := c.progress(a, cl)
		text := c.describeProgress(p)
		if err != nil { // the drain itself has succeeded, and a node may return
			text = "cannot tell what remains: " + client.Printable(err.Error())
		}
		if text != printed {
			printed = text
			if _, err := fmt.Fprintln(out, text); err != nil {
				return err
			}
		}
		switch {
		case c.Wait == 0 || err == nil && p.stage == drainSafe:
			return nil
		case err == nil && (p.stage == drainUndone || p.stage == drainUnseen), time.Now().After(deadline):
			return fmt.Errorf("%s is not known to be safe to stop, and --wait has ended: %s", client.Printable(c.Instance), text)
		}
		if err := transport.Sleep(a.ctx, drainPoll); err != nil {
			return err
		}
	}
}

func (c *drainCmd) progress(a *app, cl *client.Client) (drainProgress, error) {
	w, err := lookUpWorker(a, cl, c.Instance)
	if err != nil {
		return drainProgress{}, err
	}
	routing, err := cl.Routing(a.ctx)
	return progressOf(&w, &routing), err
}

func drainRemark(by []string) string {
	return "drained by " + client.Printable(strings.Join(by, " and "))
}
