package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/router/workerfile"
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
	workers, err := cl.Registrations(a.ctx)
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
