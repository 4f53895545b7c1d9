package main

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// registeredWorkers lists the workers without their streams, so that no ingest node can delay it.
func registeredWorkers(a *app, cl *client.Client) (workers []api.Worker, err error) {
	err = cl.Get(a.ctx, "/workers", url.Values{"streams": {"false"}}, &workers)
	return workers, err
}

// completeRegistration gives r the model, routing group and block size that it lacks, if only one choice fits.
// A further rank must match its worker, and a pool its engines. A new engine may have a new model or group.
func completeRegistration(r *client.Registration, isPool bool, workers []api.Worker) error {
	fitting := slices.DeleteFunc(slices.Clone(workers), func(w api.Worker) bool {
		return w.IsStandIn() || r.Model != "" && w.Model != r.Model || r.Group != "" && w.Group != r.Group
	})
	inDefault := func(w api.Worker) bool { return w.Group == defaultGroup }
	switch own := slices.IndexFunc(fitting, func(w api.Worker) bool { return w.Instance == r.Instance }); {
	case own >= 0:
		fitting = fitting[own : own+1]
	case !isPool && r.Model == "":
		return fmt.Errorf("%w: a new worker's event endpoint needs --model; for a pool's master, add --mooncake", errUsage)
	case slices.ContainsFunc(fitting, func(w api.Worker) bool { return w.Model != fitting[0].Model }):
		return fmt.Errorf("%w: several models are registered; register the pool once for each that uses it, with --model", errUsage)
	case r.Group == "" && (!isPool || slices.ContainsFunc(fitting, inDefault)):
		fitting = slices.DeleteFunc(fitting, func(w api.Worker) bool { return !inDefault(w) })
	}
	switch {
	case len(fitting) == 0 && isPool:
		return fmt.Errorf("%w: no worker has the pool's model and routing group; register an engine first, or set --model and --block-size", errUsage)
	case len(fitting) == 0:
		return fmt.Errorf("%w: the first worker of model %q in its routing group needs a --block-size above 0", errUsage, r.Model)
	case slices.ContainsFunc(fitting, func(w api.Worker) bool { return w.Group != fitting[0].Group }):
		return fmt.Errorf("%w: the model has several routing groups; register the pool once for each that uses it, with --group", errUsage)
	}
	r.Model = fitting[0].Model
	r.Group = fitting[0].Group
	r.BlockSize = cmp.Or(r.BlockSize, fitting[0].BlockSize)
	return nil
}

// checkBlockSize returns an error if r's model and routing group have another block size.
func checkBlockSize(r client.Registration, workers []api.Worker) error {
	i := slices.IndexFunc(workers, func(w api.Worker) bool { return w.Model == r.Model && w.Group == r.Group })
	if i < 0 || workers[i].BlockSize == r.BlockSize {
		return nil
	}
	return fmt.Errorf("block_size mismatch: it has %d tokens per block, but the workers of model %q in routing group %q have %d; "+
		"correct the block size, or choose another routing group if the engine really differs", r.BlockSize, r.Model, r.Group, workers[i].BlockSize)
}
