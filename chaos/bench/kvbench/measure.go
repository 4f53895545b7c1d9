package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// measure runs a benchmark, and shows its progress.
func measure[Config, Result any](a *app, benchmark func(context.Context, Config) (Result, error), config Config) (Result, error) {
	ctx, stop := bench.ShowProgress(a.ctx, a.stderr)
	defer stop()
	return benchmark(ctx, config)
}

func printResult(a *app, result interface{ Print(io.Writer) error }, asJSON bool) error {
	if asJSON {
		return bench.WriteJSON(a.stdout, result)
	}
	return result.Print(a.stdout)
}

// writeReport writes NAME.json and the chart NAME.svg into dir.
func writeReport(a *app, r *report.Report, dir, name string) error {
	for _, f := range []struct {
		name  string
		write func(io.Writer) error
	}{
		{name + ".json", func(w io.Writer) error { return bench.WriteJSON(w, r) }},
		{name + ".svg", r.WriteSVG},
	} {
		path := filepath.Join(dir, f.name)
		w, err := os.Create(path)
		if err != nil {
			return fmt.Errorf("write report: %w", err)
		}
		if err := errors.Join(f.write(w), w.Close()); err != nil {
			return fmt.Errorf("write report %s: %w", path, err)
		}
		fmt.Fprintln(a.stderr, "wrote", path)
	}
	return nil
}
