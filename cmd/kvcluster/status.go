package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/client"
)

type statusCmd struct {
	serverFlags
	Details bool `help:"Also show all nodes, the routers, engines and workers, and internal figures."`
	JSON    bool `help:"Print the response of GET /status, with the engines of GET /routing." name:"json"`
}

// Help shows the use in scripts.
func (statusCmd) Help() string {
	return `Gives the verdict, each problem with its remedy, the totals, and the worst nodes first.
A starting node reports what it is waiting for.

Terms:
  matched    share of queried blocks that the best worker held, over all nodes;
             kvcluster misses divides it by model, and says why the rest missed
  stream     the events of one worker rank; unknown if no ingest node reports it
  lag        time from an engine's publication until this cluster applied the batch
  MEMORY     how full a node is; it drops blocks at 100 %
  BUSY       a node's busiest resource: its CPU, its network or a single thread

With --details:
  degraded   streams that lost events and kept their blocks (--on-loss=keep)
  gaps       skipped batch numbers; replay usually recovers them
  orphans    blocks that cannot score yet, because the start of their prompt is missing
  map index  version of the shard map, which assigns partitions to nodes
  log lag    Raft entries that this node has not applied yet
  balance    blocks of the fullest node over its weighted share; 1.00 is even
  changes    partition moves in progress
  striped    partitions that are spread over several nodes by worker
  loop       the busiest thread that reads streams, with its busy share
  lane       an index writer thread, with its busy share and queue

With a proxy or picker, for the last minute:
  REQS       requests that ended; ERRS are those that an engine failed or refused
  LOAD       requests in flight now
  WAITING    requests that routers hold now, until an engine has room
  WAIT       their mean wait; TTFT does not include it
  ranks out  ranks that get no requests at present
  unscored   share of requests that were routed without the index's scores
  PREDICTED  share of prompt tokens that the index expected to be cached
  REPORTED   share that the engines found cached, if their responses state it
  TTFT       median time to first token of streamed responses

Examples:
  kvcluster status
  kvcluster status --details
  kvcluster status --json | jq .ready,.cannot_lose`
}

// Run prints one page.
func (c *statusCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var starting *client.Starting // a starting node serves its status, but nothing else
	if c.JSON {
		var raw json.RawMessage
		err := cl.Get(a.ctx, "/status", nil, &raw)
		if errors.As(err, &starting) {
			raw, err = starting.Body, nil
		} else if err == nil {
			raw, err = statusWithEngines(a.ctx, cl, raw)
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
	if c.Details {
		return live.Table(a.stdout, cl.Base(), before, now, 20)
	}
	if err := live.Summary(a.stdout, cl.Base(), before, now); err != nil {
		return err
	}
	_, err = fmt.Fprintln(a.stdout, "\n  kvcluster status --details shows more, and --help explains the terms")
	return err
}

// statusWithEngines replaces the routing summary of a status with the whole report, if there are routers.
func statusWithEngines(ctx context.Context, cl *client.Client, status []byte) ([]byte, error) {
	routing, err := live.Routing(ctx, cl)
	if routing == nil {
		return status, err
	}
	return withField(status, "routing", routing)
}

type topCmd struct {
	serverFlags
	Period time.Duration `help:"Refresh interval." default:"1s"`
	Count  int           `help:"Stop after this many refreshes; 0 = until interrupted." default:"0"`
	JSON   bool          `help:"Print one JSON object per refresh." name:"json"`
}

// Help shows the plain form.
func (topCmd) Help() string {
	return `Redraws a table on a terminal, until you press q or Ctrl-C. Otherwise prints one line per refresh.
kvcluster status --help explains the terms.

Examples:
  kvcluster top
  kvcluster top --period 10s --count 6 >> node.log
  kvcluster top --count 1 --json | jq .events_per_second`
}

// Run watches until interrupted.
func (c *topCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	if c.Period <= 0 || c.Count < 0 {
		return fmt.Errorf("%w: --period must be above 0 and --count not below", errUsage)
	}
	draw := live.Screen(a.stdout, cl, nil)
	if c.JSON {
		to := json.NewEncoder(a.stdout)
		draw = func(prev, now *live.Snapshot) error { return to.Encode(now.Report(prev)) }
	}
	ctx, quit := context.WithCancel(a.ctx)
	defer quit()
	restore := live.OnQuitKey(os.Stdin, a.stdout, quit)
	defer restore()
	return live.Watch(ctx, cl, c.Period, c.Count, draw)
}
