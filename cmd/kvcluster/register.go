package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/discovery"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/workerfile"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const defaultGroup = "default"

type registerCmd struct {
	serverFlags
	Instance      string   `arg:"" help:"Worker ID as gateways know it, or an engine's HTTP URL."`
	Endpoint      string   `arg:"" optional:"" help:"The engine's HTTP URL, or its event publisher, tcp://host:port. With tcp://*:port the node binds and the engine connects."`
	More          []string `arg:"" optional:"" name:"url" help:"Further engine URLs, if all arguments are URLs."`
	Model         string   `help:"Model name. Default: what the engine reports, the model of the worker's other ranks, or for a pool the only model." short:"m"`
	BlockSize     uint32   `help:"Tokens per block (the engine's block or page size). Default: what the engine reports, or that of the model's workers." short:"b"`
	ServingURL    string   `help:"Base URL of the engine's OpenAI-compatible API, for kvcluster proxy." name:"serving-url" placeholder:"URL"`
	PullAddress   string   `help:"Where peers pull from this vLLM, spelled as in its p2p tier. Each rank adds its number to the port. Default: the serving URL's host, and port 5710." placeholder:"[HOST][:PORT]"`
	Group         string   `help:"Routing group. Default: 'default', or the one that goes with a default --model or --block-size." short:"g"`
	Rank          uint32   `help:"Data-parallel rank." default:"0" short:"r"`
	Replay        string   `help:"The engine's replay endpoint. Without it, a lost batch clears the worker's blocks."`
	Topic         string   `help:"Only messages with this topic (needed when several engines push to one address)."`
	Lora          string   `help:"LoRA name of events that carry none."`
	Salt          string   `help:"Cache salt of events that carry none."`
	CountCopies   bool     `help:"Count physical copies: a block stored twice must be removed twice."`
	NoFullReports bool     `help:"No request to this vLLM sets kv_cache_report_mode=full. Makes scores exact when prompts repeat with prompt_logprobs."`
	Pool          string   `help:"Worker ID of the Mooncake pool that this engine uses, or none." placeholder:"ID"`
	Mooncake      bool     `help:"The endpoint is a Mooncake master's. The flags that begin with --pool- imply it."`
	PoolURL       string   `help:"The master's HTTP address (its metrics port), from which its keys are reloaded. Default: port 9003 of its host." name:"pool-url" placeholder:"URL"`
	PoolModel     string   `help:"The model's name in the pool's keys, with the engine's prefix or tag. Default: the one that fits the model and its engines' blocks." placeholder:"NAME"`
	PoolParts     uint32   `help:"Objects that an engine needs to load one block from the pool. Default: as its keys show." placeholder:"N"`
	PoolStandby   []string `help:"Event endpoint of a further master of the pool, with the same HTTP port. Repeatable." placeholder:"ENDPOINT"`
	ModelPath     string   `help:"Path of the engine's weights, which names its objects in a pool. An engine that is registered by URL reports it." placeholder:"PATH"`
	JSON          bool     `help:"Print the response as JSON." name:"json"`
	enginePortFlags
	engineKeyFlag

	key   func() string // from --engine-key-file, which may be a pipe that can be read only once
	unset []string      // the fields whose flags are given without a value
}

// noteEmptyFlags finds the flags that return a registered rank's fields to their defaults.
func (c *registerCmd) noteEmptyFlags(line *kong.Context) {
	fields := map[string]string{"pool": "pool", "pool-model": "pool_model", "pool-parts": "pool_parts", "pool-standby": "pool_standbys", "pull-address": "pull_address"}
	for _, given := range line.Path {
		if given.Flag == nil || fields[given.Flag.Name] == "" {
			continue
		}
		if value := given.Flag.Target; value.IsZero() || value.Kind() == reflect.Slice && value.Len() == 0 {
			c.unset = append(c.unset, fields[given.Flag.Name])
		}
	}
}

// Help shows how engines are registered.
func (registerCmd) Help() string {
	return `Given an HTTP URL, the command asks vLLM or SGLang for its model, block size, ranks and event
endpoints, and registers every rank. The worker ID defaults to the URL's host:port. With several
URLs, an engine that fails does not keep the others from being registered.

Register at any node; the cluster assigns the stream to an ingest node. Set --replay if the
engine has a replay endpoint. Register each data-parallel rank that has its own port.
Repeating a registration changes nothing, except new values of --model-path, --pull-address and
the flags of pools. An empty value restores the default, except for --model-path and --pool-url.
Register an engine that pushes (tcp://*:PORT) at the node that it pushes to; its stream cannot fail over.

Examples:
  kvcluster register http://10.0.0.7:8000 http://10.0.0.8:8000
  kvcluster register 7 http://10.0.0.7:8000 --group eu
  kvcluster register 7 tcp://10.0.0.7:5557 --replay tcp://10.0.0.7:6557 --model llama-3 --block-size 16
  kvcluster register 7 tcp://10.0.0.7:5558 --rank 1 --replay tcp://10.0.0.7:6558
  kvcluster register pod-a 'tcp://*:5557' --topic kv@pod-a@llama-3 -m llama-3 -b 16
  kvcluster register pool tcp://10.0.0.5:5557 --mooncake`
}

// Run registers the given rank, or every rank that the engine reports.
func (c *registerCmd) Run(a *app, line *kong.Context) error {
	c.noteEmptyFlags(line)
	cl, err := c.client()
	if err != nil {
		return err
	}
	if _, _, err := api.ParsePullAddress(c.PullAddress); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if isHTTP(c.Instance) || isHTTP(c.Endpoint) {
		if c.key, err = c.engineKey(c.files); err != nil {
			return err
		}
	}
	if isHTTP(c.Instance) && isHTTP(c.Endpoint) || len(c.More) > 0 {
		err = c.registerURLs(a, cl)
	} else {
		err = c.registerEngine(a, cl)
	}
	if err == nil && c.JSON {
		_, err = fmt.Fprintln(a.stdout, `{"status":"ok"}`)
	}
	return err
}

// registerURLs registers each argument as an engine. It stops early only for an error that all would get.
func (c *registerCmd) registerURLs(a *app, cl *client.Client) error {
	arguments := append([]string{c.Instance, c.Endpoint}, c.More...)
	if slices.ContainsFunc(arguments, func(s string) bool { return !isHTTP(s) }) {
		return fmt.Errorf("%w: expected either engine URLs such as http://host:8000, or one worker ID and its URL or event endpoint", errUsage)
	}
	if c.ServingURL != "" || c.Rank != 0 || c.Replay != "" || c.Topic != "" {
		return fmt.Errorf("%w: --serving-url, --rank, --replay and --topic describe one engine; omit them with several URLs", errUsage)
	}
	if host, _, _ := api.ParsePullAddress(c.PullAddress); host != "" {
		return fmt.Errorf("%w: the host of --pull-address describes one engine; with several URLs, give only :PORT", errUsage)
	}
	urls, err := parseEngineURLs(arguments)
	if err != nil {
		return err
	}
	ports, err := c.portsOf(urls)
	if err != nil {
		return err
	}
	failed := 0
	for _, u := range urls {
		one, own := *c, ports[u.String()]
		one.enginePortFlags = enginePortFlags{[]uint16{own.Events}, []uint16{own.Replay}}
		one.Instance, one.Endpoint = string(discovery.WorkerID(u)), u.String()
		switch err := one.registerEngine(a, cl); {
		case err == nil:
		case errors.Is(err, client.ErrNoServer) || a.ctx.Err() != nil:
			return err
		default:
			failed++
			fmt.Fprintln(a.stderr, "kvcluster:", err)
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d engines were not registered", failed, len(urls))
	}
	return nil
}

func (c *registerCmd) registerEngine(a *app, cl *client.Client) error {
	c.Endpoint, c.Replay = engineEndpoint(c.Endpoint), engineEndpoint(c.Replay)
	ranks, err := c.registrations(a, cl)
	if err != nil {
		return err
	}
	for _, r := range ranks {
		if err := c.register(a, cl, r); err != nil {
			return fmt.Errorf("register %s rank %d: %w", client.Printable(string(r.Instance)), r.Rank, err)
		}
	}
	c.warnOfMistakes(a, cl, ranks[0])
	return nil
}

// warnOfMistakes checks a registration that has succeeded, as import checks a file.
func (c *registerCmd) warnOfMistakes(a *app, cl *client.Client, r client.Registration) {
	added := []workerfile.Entry{{Registration: r}}
	workerfile.WarnOfPaddedNames(a.stderr, added)
	if c.Pool == "" && c.ServingURL == "" {
		return
	}
	workers, err := cl.Registrations(a.ctx)
	existing, exportErr := workerfile.Entries(workers)
	if err := cmp.Or(err, exportErr); err != nil {
		fmt.Fprintln(a.stderr, "warning: cannot compare the registration with the other workers:", err)
		return
	}
	workerfile.WarnOfReferences(a.stderr, added, existing)
}

func (c *registerCmd) register(a *app, cl *client.Client, r client.Registration) error {
	register := cl.Register
	if c.Mooncake {
		register = cl.RegisterPool
	}
	r.Unset = strings.Join(c.unset, ",")
	var created bool
	err := whenStarted(a, c.Timeout, func() (err error) {
		if r.PullAddress != "" {
			if err := cl.RequireFeature(a.ctx, api.FeaturePulls); err != nil {
				return err
			}
		}
		created, err = register(a.ctx, r)
		return err
	})
	if refused, ok := errors.AsType[*client.Error](err); ok && refused.Status == http.StatusConflict {
		return explainConflict(a, cl, r, err)
	}
	if err != nil || c.JSON {
		return err
	}
	done := "registered"
	if !created {
		done = "already registered:"
	}
	_, err = fmt.Fprintf(a.stdout, "%s %s rank %d at %s; check its stream with kvcluster workers\n", done, client.Printable(string(r.Instance)), r.Rank, client.Printable(r.Endpoint))
	return err
}

// explainConflict names a wrong block size, or adds the command that removes the conflicting registration.
func explainConflict(a *app, cl *client.Client, r client.Registration, refusal error) error {
	workers, _ := cl.Registrations(a.ctx) // without the list, the error is returned unchanged
	others := slices.DeleteFunc(slices.Clone(workers), func(w api.Worker) bool { return w.Instance == r.Instance })
	if err := checkBlockSize(r, others); err != nil {
		return err
	}
	for _, w := range workers {
		if w.Instance != r.Instance {
			continue
		}
		at, rank := "", ""
		if l, ok := w.Listeners[strconv.FormatUint(uint64(r.Rank), 10)]; ok {
			at, rank = " at "+client.Printable(l.Endpoint), fmt.Sprintf(" --group %s --rank %d", client.Printable(w.Group), r.Rank)
		} else if err := checkBlockSize(r, workers); err != nil {
			return err
		}
		return fmt.Errorf("%w%s; to change it, first: kvcluster unregister %s --model %s%s", refusal, at, client.Printable(string(r.Instance)), client.Printable(w.Model), rank)
	}
	return refusal
}

// portOpenTimeout is how long a refused connection is retried. startPoll is the interval between retries.
const portOpenTimeout, startPoll = 2 * time.Second, 200 * time.Millisecond

// whenStarted retries a call while the node is starting, because a script may have just launched it. It waits
// portOpenTimeout for the port to open, and timeout for a node that reports that it is starting.
func whenStarted(a *app, timeout time.Duration, call func() error) error {
	began := time.Now()
	for reported := false; ; {
		err := call()
		var starting *client.Starting
		limit := portOpenTimeout
		if errors.As(err, &starting) {
			limit = timeout
		} else if !errors.Is(err, syscall.ECONNREFUSED) {
			return err
		}
		if time.Since(began)+startPoll > limit {
			return err
		}
		if starting != nil && !reported {
			fmt.Fprintln(a.stderr, "waiting:", starting.Waits())
			reported = true
		}
		select {
		case <-a.ctx.Done():
			return a.ctx.Err()
		case <-time.After(startPoll):
		}
	}
}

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
		ModelPath:   c.ModelPath,
		PullAddress: c.PullAddress,
	}}
	var standbys []string
	for _, e := range c.PoolStandby {
		standbys = append(standbys, engineEndpoint(e))
	}
	r.PoolStandbys = strings.Join(standbys, ",")
	if c.Endpoint != "" && !isHTTP(c.Endpoint) && c.Model == "" { // otherwise it may be an engine's script with empty variables
		c.Mooncake = c.Mooncake || slices.ContainsFunc(c.unset, func(field string) bool { return strings.HasPrefix(field, "pool_") })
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
		workers, err = cl.Registrations(a.ctx)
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
	if r.ServingURL == u.String() { // otherwise a node would ask another server for its description
		r.Maintainers = catalog.OperatorMaintainer
	}
	r = d.Apply(r, engineapi.Choices{Model: c.Model, ModelPath: c.ModelPath, BlockSize: c.BlockSize})
	if r.Model == "" {
		return nil, fmt.Errorf("%w: %s does not report its model; set --model", errUsage, u)
	}
	if r.BlockSize == 0 {
		return nil, fmt.Errorf("%w: %s: %s; set --block-size", errUsage, u, d.WhyNoBlockSize())
	}
	fmt.Fprintf(a.stderr, "%s: model %s, block size %d, ranks %d\n", u, client.Printable(r.Model), r.BlockSize, len(d.Sources))
	return d.Registrations(r), nil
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

// engineEndpoint expands host:port to tcp://host:port. POST /register requires the
// scheme, as Dynamo's does.
func engineEndpoint(address string) string {
	address = strings.TrimSpace(address)
	if _, _, err := net.SplitHostPort(address); err == nil && !strings.Contains(address, "/") {
		return "tcp://" + address
	}
	return address
}

// checkDialled rejects an engine endpoint with port 0, to which no node can connect. POST /register accepts
// it, as Dynamo's does, and reports the failed stream in /workers.
func checkDialled(endpoint string) error {
	port := endpoint[strings.LastIndexByte(endpoint, ':')+1:]
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n != 0 || !strings.HasPrefix(endpoint, "tcp://") || catalog.Binds(endpoint) {
		return nil
	}
	return fmt.Errorf("%s: cannot connect to port 0; use the port that the engine listens on", client.Printable(endpoint))
}
