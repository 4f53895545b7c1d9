package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/router/workerfile"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

type exportCmd struct {
	serverFlags
	File string `arg:"" optional:"" default:"-" help:"File to replace atomically. Default: standard output."`
}

// Help explains the purpose of the file.
func (exportCmd) Help() string {
	return `Writes a JSON array with one entry per registered rank, for kvcluster import. It works without
a quorum. The file contains cache salts, so protect it like a secret.

Examples:
  kvcluster export workers.json`
}

// Run writes the worker file.
func (c *exportCmd) Run(a *app) error {
	if info, err := os.Lstat(c.File); c.File != "-" && err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%w: %q is not a regular file; name one, or redirect standard output", errUsage, c.File)
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	workers, err := cl.Workers(a.ctx)
	if err != nil {
		return err
	}
	ranks, err := workerfile.Entries(workers)
	if err != nil {
		return err
	}
	raw, err := json.MarshalIndent(ranks, "", "  ")
	if err != nil {
		return err
	}
	if raw = append(raw, '\n'); c.File == "-" {
		_, err = a.stdout.Write(raw)
		return err
	}
	if err := disk.ReplaceFile(c.File, raw); err != nil {
		return fmt.Errorf("write %s: %w", c.File, err)
	}
	_, err = fmt.Fprintf(a.stdout, "exported %d ranks of %d workers\n", len(ranks), len(workers))
	return err
}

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
		workers, err = registeredWorkers(a, cl)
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
	existing := map[workerfile.Key]workerfile.Entry{}
	for _, r := range others {
		r.Draining = false
		existing[workerfile.Key{Instance: r.Instance, Rank: r.Rank}] = r
	}
	var added, skipped, refused int
	for _, r := range ranks {
		name := fmt.Sprintf("worker %s rank %d", client.Printable(string(r.Instance)), r.Rank)
		drain := r.Draining
		r.Draining = false // not part of the registration
		have, registered := existing[workerfile.Key{Instance: r.Instance, Rank: r.Rank}]
		have.Registration.Registration = have.WithReportOf(r.Registration.Registration)
		if registered && have != r { // a node would change some fields in place
			refused++
			fmt.Fprintf(a.stderr, "%s: already registered with other settings\n", name)
			continue
		}
		var err error
		if !registered {
			err = cl.RequireFeaturesOf(a.ctx, r.Registration.Registration)
		}
		if err == nil && !registered {
			err = cl.Post(a.ctx, "/register", r.Request(), nil)
		}
		if err == nil && drain {
			if _, err := cl.Drain(a.ctx, r.Instance, api.ByOperator); err != nil {
				return fmt.Errorf("drain %s: %w; the worker is routable, repeat the import to drain it and register the rest", name, err)
			}
		}
		switch status, _ := errors.AsType[*client.Error](err); {
		case registered:
			skipped++
		case err == nil:
			if added++; catalog.Binds(r.Endpoint) {
				fmt.Fprintf(a.stderr, "%s must push to the host of %s\n", name, cl.Base())
			}
		case status != nil && (status.Status == http.StatusConflict || errors.Is(err, client.ErrBadRequest)):
			refused++
			fmt.Fprintf(a.stderr, "%s: %v\n", name, cmp.Or(checkBlockSize(r.Registration, workers), err))
		default:
			return fmt.Errorf("register %s: %w; %d ranks were imported, repeat the import for the rest", name, err, added)
		}
	}
	fmt.Fprintf(a.stdout, "imported %d ranks; %d were already registered\n", added, skipped)
	if refused > 0 {
		return fmt.Errorf("%d ranks were refused; correct or unregister them and repeat the import", refused)
	}
	return nil
}

func parseWorkerFile(raw []byte) ([]workerfile.Entry, error) {
	return workerfile.Parse(decodeText(raw), server.ParseRegistration)
}
