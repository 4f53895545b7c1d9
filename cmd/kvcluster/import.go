package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/router/workerfile"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

type importCmd struct {
	serverFlags
	File   string `arg:"" help:"Output of the export command or of workers --json; - for standard input."`
	DryRun bool   `help:"Check the file and print its registrations, without contacting a node."`
}

// Help explains what happens to existing workers.
func (importCmd) Help() string {
	return `The whole file is checked first. Ranks that are already registered with the same settings are
skipped, so an import can be repeated. It never changes or removes a registration. Workers that
an operator had drained are drained again. Engines that
push (tcp://*:PORT) are bound at the node that --server names.

Examples:
  kvcluster import workers.json
  kvcluster export -s old:8090 | kvcluster import -s new:8090 -`
}

// Run registers the ranks that the cluster lacks.
func (c *importCmd) Run(a *app) error {
	raw, err := bounded.ReadFile(c.File, workerfile.MaxMiB)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	ranks, err := parseWorkerFile(raw)
	if err != nil {
		return fmt.Errorf("%w: %s: %s", errUsage, c.File, client.Printable(err.Error()))
	}
	workerfile.WarnOfPaddedNames(a.stderr, ranks)
	if c.DryRun {
		workerfile.WarnOfReferences(a.stderr, ranks, nil)
		return json.NewEncoder(a.stdout).Encode(ranks)
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	var workers []api.Worker
	err = whenStarted(a, c.Timeout, func() (err error) {
		workers, err = cl.Registrations(a.ctx)
		return err
	})
	if err != nil {
		return err
	}
	others, err := workerfile.Entries(workers)
	if err != nil {
		return err
	}
	workerfile.WarnOfReferences(a.stderr, ranks, others)
	return reportImport(a, cl, importRanks(a.ctx, cl, ranks, others), workers)
}

// rankImport is what an import did with one entry.
type rankImport struct {
	workerfile.Entry
	registered, differs bool // before the import
	added               bool
	refusal             error // concerns only this entry
	failure             error // ends the import
}

func (r *rankImport) String() string {
	return fmt.Sprintf("worker %s rank %d", client.Printable(string(r.Instance)), r.Rank)
}

// importRanks registers the ranks of each worker in their order. After a failure it starts no further worker, and
// after an interrupt no further rank.
func importRanks(interrupt context.Context, cl *client.Client, ranks, others []workerfile.Entry) []rankImport {
	ctx := context.WithoutCancel(interrupt) // a registered rank must get its drain; the client has a timeout
	outcomes := compareRanks(ranks, others)
	byWorker := map[api.ID][]*rankImport{}
	for i := range outcomes {
		r := &outcomes[i]
		byWorker[r.Instance] = append(byWorker[r.Instance], r)
	}
	workers := func(yield func([]*rankImport) bool) {
		for i := range outcomes {
			own := byWorker[outcomes[i].Instance]
			if own[0] == &outcomes[i] && !yield(own) {
				return
			}
		}
	}
	_ = workerfile.ChangeAll(workers, func(own []*rankImport) error { // the outcomes have all errors
		for _, r := range own {
			if err := interrupt.Err(); err != nil {
				return err
			}
			r.apply(ctx, cl)
			if r.failure != nil {
				return r.failure
			}
		}
		return nil
	})
	return outcomes
}

func compareRanks(ranks, others []workerfile.Entry) []rankImport {
	existing := map[workerfile.Key]workerfile.Entry{}
	for _, r := range others {
		existing[workerfile.Key{Instance: r.Instance, Rank: r.Rank}] = r
	}
	outcomes := make([]rankImport, len(ranks))
	for i, r := range ranks {
		have, registered := existing[workerfile.Key{Instance: r.Instance, Rank: r.Rank}]
		have.Draining = r.Draining // not part of the registration
		have.Registration.Registration = have.WithReportOf(r.Registration.Registration)
		outcomes[i] = rankImport{Entry: r, registered: registered, differs: registered && have != r}
	}
	return outcomes
}

func (r *rankImport) apply(ctx context.Context, cl *client.Client) {
	if r.differs { // a node would change some fields in place
		r.refusal = errors.New("already registered with other settings")
		return
	}
	if !r.registered && r.PullAddress != "" {
		if r.failure = cl.RequireFeature(ctx, api.FeaturePulls); r.failure != nil {
			return
		}
	}
	if !r.registered {
		entry := r.Entry
		entry.Draining = false
		err := cl.Post(ctx, "/register", entry.Request(), nil)
		if status, ok := errors.AsType[*client.Error](err); ok && (status.Status == http.StatusConflict || errors.Is(err, client.ErrBadRequest)) {
			r.refusal = err
			return
		}
		if err != nil {
			r.failure = err
			return
		}
		r.added = true
	}
	if r.Draining {
		_, r.failure = cl.Drain(ctx, r.Instance, api.ByOperator)
	}
}

// reportImport prints the outcomes in the order of the file. workers are those from before the import.
func reportImport(a *app, cl *client.Client, outcomes []rankImport, workers []api.Worker) error {
	var added, skipped, refused, undrained int
	var failed *rankImport
	for i := range outcomes {
		r := &outcomes[i]
		switch {
		case r.added:
			added++
			if catalog.Binds(r.Endpoint) {
				fmt.Fprintf(a.stderr, "%v must push to the host of %s\n", r, cl.Base())
			}
		case r.differs && r.refusal != nil:
			refused++
			fmt.Fprintf(a.stderr, "%v: %v\n", r, r.refusal)
		case r.refusal != nil:
			refused++
			fmt.Fprintf(a.stderr, "%v: %v\n", r, cmp.Or(checkBlockSize(r.Registration, workers), r.refusal))
		case r.registered:
			skipped++
		}
		// A worker that should be drained but is routable matters most.
		if r.failure != nil && (failed == nil || r.exists() && !failed.exists()) {
			failed = r
		}
		if r.failure != nil && r.exists() {
			undrained++
		}
	}
	switch {
	case undrained > 1:
		return fmt.Errorf("drain %v: %w; it and %d more workers are routable, repeat the import to drain them and register the rest", failed, failed.failure, undrained-1)
	case undrained == 1:
		return fmt.Errorf("drain %v: %w; the worker is routable, repeat the import to drain it and register the rest", failed, failed.failure)
	case failed != nil:
		return fmt.Errorf("register %v: %w; %d ranks were imported, repeat the import for the rest", failed, failed.failure, added)
	case a.ctx.Err() != nil:
		return fmt.Errorf("interrupted; %d ranks were imported, repeat the import for the rest", added)
	}
	fmt.Fprintf(a.stdout, "imported %d ranks; %d were already registered\n", added, skipped)
	if refused > 0 {
		return fmt.Errorf("%d ranks were refused; correct or unregister them and repeat the import", refused)
	}
	return nil
}

func (r *rankImport) exists() bool { return r.registered || r.added }

func parseWorkerFile(raw []byte) ([]workerfile.Entry, error) {
	return workerfile.Parse(decodeText(raw), server.ParseRegistration)
}
