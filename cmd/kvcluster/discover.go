package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func isHTTP(address string) bool {
	address = strings.ToLower(address)
	return strings.HasPrefix(address, "http://") || strings.HasPrefix(address, "https://")
}

// registrations returns the ranks that the command line describes.
func (c *registerCmd) registrations(a *app, cl *client.Client) ([]client.Registration, error) {
	r := client.Registration{Instance: api.ID(c.Instance), Model: c.Model, Group: cmp.Or(c.Group, defaultGroup), BlockSize: c.BlockSize, Rank: c.Rank, Registration: api.Registration{
		Endpoint: c.Endpoint, Replay: c.Replay, Topic: c.Topic, Lora: c.Lora, Salt: c.Salt, CountCopies: c.CountCopies, ServingURL: c.ServingURL,
		NoFullReports: c.NoFullReports,
		Pool:          api.ID(c.Pool), PoolURL: c.PoolURL, PoolModel: c.PoolModel, PoolParts: c.PoolParts,
		ModelPath: c.ModelPath,
	}}
	var standbys []string
	for _, e := range c.PoolStandby {
		standbys = append(standbys, engineEndpoint(e))
	}
	r.PoolStandbys = strings.Join(standbys, ",")
	if c.Endpoint != "" && !isHTTP(c.Endpoint) && c.Model == "" { // otherwise it may be an engine's script with empty variables
		c.Mooncake = c.Mooncake || slices.ContainsFunc(c.unset, func(field string) bool { return field != "pool" })
	}
	isPool := c.Mooncake || r.DescribesPool()
	switch {
	case isPool && (isHTTP(c.Endpoint) || c.Endpoint == ""):
		return nil, fmt.Errorf("%w: a pool needs a worker ID and its master's event endpoint, tcp://host:port; give the HTTP address as --pool-url", errUsage)
	case isHTTP(c.Endpoint):
		return c.discover(a, r, c.Endpoint)
	case c.Endpoint == "" && isHTTP(c.Instance):
		r.Instance = ""
		return c.discover(a, r, c.Instance)
	case c.Endpoint == "":
		return nil, fmt.Errorf("%w: expected an engine URL such as http://host:8000, or a worker ID and its event endpoint", errUsage)
	}
	if _, err := c.portsOf(nil); err != nil {
		return nil, err
	}
	for _, e := range append([]string{c.Endpoint, c.Replay}, standbys...) {
		if err := checkDialled(e); err != nil {
			return nil, fmt.Errorf("%w: %w", errUsage, err)
		}
	}
	if c.Model == "" || c.BlockSize == 0 {
		if err := c.complete(a, cl, &r, isPool); err != nil {
			return nil, err
		}
	}
	return []client.Registration{r}, nil
}

// complete takes the values that the command line omits from the registered workers.
func (c *registerCmd) complete(a *app, cl *client.Client, r *client.Registration, isPool bool) error {
	var workers []api.Worker
	err := whenStarted(a, c.Timeout, func() (err error) {
		workers, err = registeredWorkers(a, cl)
		return err
	})
	if err != nil {
		return fmt.Errorf("look up the defaults of --model and --block-size: %w", err)
	}
	r.Group = c.Group
	return completeRegistration(r, isPool, workers)
}

// discover completes r with what the engine reports. Flags take precedence.
func (c *registerCmd) discover(a *app, r client.Registration, address string) ([]client.Registration, error) {
	u, err := api.ParseServingURL(address)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.Rank != 0 || c.Replay != "" || c.Topic != "" {
		return nil, fmt.Errorf("%w: the engine reports its ranks, replay endpoints and topics; omit --rank, --replay and --topic with a URL", errUsage)
	}
	ports, err := c.portsOf([]*url.URL{u})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(a.ctx, c.Timeout)
	defer cancel()
	d, err := engineapi.Engine{URL: u, Authorization: engineapi.Bearer(c.key), Transport: &http.Transport{DisableKeepAlives: true}, Ports: ports[u.String()]}.Describe(ctx)
	if errors.Is(err, engineapi.ErrUnreported) {
		return nil, fmt.Errorf("discover engine: %w; %s", err, engineapi.PortFlagsAdvice)
	}
	if errors.Is(err, engineapi.ErrUnauthorized) {
		return nil, fmt.Errorf("discover engine: %w; supply it with --engine-key-file", err)
	}
	if errors.Is(err, engineapi.ErrNoResponse) {
		return nil, fmt.Errorf("discover engine: %w; check the URL, and retry once the engine has loaded its model", err)
	}
	if err != nil {
		return nil, fmt.Errorf("discover engine: %w", err)
	}
	r.Instance, r.ServingURL = cmp.Or(r.Instance, api.ID(u.Host)), cmp.Or(r.ServingURL, u.String())
	if r.ServingURL == u.String() { // otherwise a node would ask another server for the event ports
		r.Maintainers = catalog.OperatorMaintainer
	}
	if r.Model = cmp.Or(r.Model, d.Model); r.Model == "" {
		return nil, fmt.Errorf("%w: %s does not report its model; set --model", errUsage, u)
	}
	if r.BlockSize = cmp.Or(r.BlockSize, d.BlockSize); r.BlockSize == 0 {
		return nil, fmt.Errorf("%w: %s: %s; set --block-size", errUsage, u, d.WhyNoBlockSize())
	}
	fmt.Fprintf(a.stderr, "%s: model %s, block size %d, ranks %d\n", u, client.Printable(r.Model), r.BlockSize, len(d.Sources))
	d.ModelPath = cmp.Or(c.ModelPath, d.ModelPath)
	return d.Registrations(r), nil
}
