package main

import (
	"fmt"
	"os"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kvcluster/kvcluster/router/dynamo"
)

type switchCmd struct {
	To     string        `help:"The indexer that should receive all queries: kvcluster or dynamo. A dry run assumes kvcluster." placeholder:"INDEXER"`
	DryRun bool          `help:"Check and compare, but switch nothing."`
	Force  bool          `help:"Switch even if that indexer is still loading, has lower scores, or cannot be compared."`
	Wait   time.Duration `help:"Time for that indexer to start and load the workers' caches." default:"2m"`
	Drain  time.Duration `help:"Time for Dynamo's frontends to see the change, before this command returns." default:"3s"`

	ConfirmTimeout time.Duration `help:"Further time for each query server to serve a frontend. After it, a deployment with traffic returns to Dynamo's indexer; 0 = never return." default:"5s"`
	responsePortFlag
}

// Help shows both directions.
func (switchCmd) Help() string {
	return `Checks that the chosen indexer serves every model, compares both indexers' scores on prompts from the
workers' caches, and then changes Dynamo's discovery. Afterwards the other indexer can be stopped.
The choice holds until the next switch, also for query servers that start with --shadow.
If the frontends' queries do not reach kvcluster, the switch is undone and the exit code is 1.

Run it with the environment of kvcluster dynamo, on a host that workers and indexers can connect to.
DYN_NAMESPACE limits it to one deployment.

Examples:
  kvcluster switch --dry-run
  kvcluster switch --to kvcluster
  kvcluster switch --to dynamo`
}

// Run returns once the traffic has moved.
func (c *switchCmd) Run(a *app) error {
	if c.To == "" && !c.DryRun {
		return fmt.Errorf("%w: give --to kvcluster, --to dynamo or --dry-run", errUsage)
	}
	if c.To != "" && c.To != "kvcluster" && c.To != "dynamo" {
		return fmt.Errorf("%w: invalid --to %q: expected kvcluster or dynamo", errUsage, c.To)
	}
	if c.Wait < 0 || c.Drain < 0 || c.ConfirmTimeout < 0 {
		return fmt.Errorf("%w: --confirm-timeout, --wait and --drain must not be negative", errUsage)
	}
	env := dynamo.Environment(os.Getenv)
	if err := env.Check(); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if err := c.checkResponsePort(""); err != nil {
		return err
	}
	backend, where, err := env.Backend(func() (*rest.Config, string, error) { return loadKubeconfig("") })
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	defer backend.Close()
	fmt.Fprintln(a.stdout, "Discovery:", where)
	return dynamo.Switch{
		Back:           c.To == "dynamo",
		DryRun:         c.DryRun,
		Force:          c.Force,
		Wait:           c.Wait,
		Drain:          c.Drain,
		ConfirmTimeout: c.ConfirmTimeout,
		ResponsePort:   c.ResponsePort,
		Serves:         env.Serves,
		Out:            a.stdout,
	}.Run(a.ctx, backend)
}
