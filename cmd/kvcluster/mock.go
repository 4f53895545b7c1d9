package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

type mockCmd struct {
	Workers   int      `help:"Number of mock workers." default:"8" short:"n"`
	Ranks     int      `help:"Data-parallel ranks of each worker." default:"1"`
	Format    string   `help:"Formats given to the workers in turn: vllm-map, vllm-array, sglang-map, sglang-array, sglang-bigram, trtllm." default:"vllm-map,vllm-array,sglang-map,sglang-array,trtllm"`
	Trace     string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" xor:"trace"`
	Generate  bool     `help:"Generate a trace of the public shape (shared system prompts, multi-turn, long tails); it is what happens without --trace." xor:"trace"`
	Requests  int      `help:"Requests of the generated trace, or how many of a trace to play; 0 = 1000, or all." default:"0"`
	Seed      uint64   `help:"Seed of the generated trace." default:"42"`
	Repeat    int      `help:"Number of times to play the trace; -1 = until interrupted." default:"1"`
	BlockSize int      `help:"Tokens per block (page); 1 is allowed." default:"16" short:"b"`
	Capacity  int      `help:"Blocks in the cache of one worker." default:"16384"`
	Host      int      `help:"Blocks in the host tier of one worker; 0 = none." name:"host-capacity" default:"0"`
	Copies    bool     `help:"Announce and remove every physical copy of a block, as vLLM does." name:"announce-copies"`
	HashOnly  bool     `help:"Announce host blocks without tokens, as vLLM's offloading does." name:"hash-only-offload"`
	Window    int      `help:"Tokens in the sliding window of a hybrid model (vLLM formats, no host tier); 0 = full attention only." default:"0"`
	Buffer    int      `help:"Batches that a worker keeps for replay, as buffer_steps of the engines; 10,000 take some 200 MB." default:"10000"`
	Speedup   float64  `help:"Seconds of the trace played in one second; 0 = as fast as the pacing allows." default:"10"`
	MaxRate   float64  `help:"Limit on blocks stored and removed per second, over all workers; 0 = unlimited." name:"max-block-rate" default:"0"`
	Register  string   `help:"Register the workers at this node." placeholder:"URL" short:"s"`
	Keep      bool     `help:"Leave the workers registered when the command ends." default:"false"`
	Stay      bool     `help:"Keep the workers up and registered after the trace has ended, until interrupted."`
	Model     string   `help:"Model name." default:"mock" short:"m"`
	Group     string   `help:"Routing group." default:"default" short:"g"`
	First     uint64   `help:"Instance id of the first worker." name:"first-instance" default:"1"`
	BindHost  string   `help:"Interface for the publishers." default:"127.0.0.1"`
	BasePort  int      `help:"Port of the first publisher, the next ones follow, then the replay ports; 0 = the system chooses." default:"0"`
	Fault     []string `help:"Faults, kind[:count]@batch[/publisher]: restart, restart-in-place, lose, drop, reset-sequence, garbage, clear, stop." placeholder:"FAULT"`
	Quiet     bool     `help:"No progress, only the summary." short:"q"`
	mockChatFlags
	credentialFlags
}

// Help shows the common uses.
func (mockCmd) Help() string {
	return `Real PUB and replay sockets, a prefix cache with LRU eviction behind each. At the end of the
trace the workers are unregistered, and no query finds them any more; --stay keeps them.

The fault lose:3@20/2 has publisher 2 lose 3 batches after its 20th; without /2 all do.

With --chat, the workers play no trace. They serve vLLM's chat and completion routes until
interrupted, and the command prints their URLs, for kvcluster proxy or kvcluster register. A word is
a token, and a response has max_tokens of them. Their HTTP ports begin at --base-port.

Examples:
  kvcluster mock --register http://127.0.0.1:8090 --stay
  kvcluster mock --chat -n 2 --base-port 8000 --slots 8 --decode-rate 20
  kvcluster mock -n 16 --format sglang-map --trace conversation_trace.jsonl --speedup 20 --register http://127.0.0.1:8090
  kvcluster mock --generate --requests 500 --fault lose:3@20 --fault restart@60/2 --register http://127.0.0.1:8090`
}

// Run plays the trace to its end or until interrupted.
func (c *mockCmd) Run(a *app) error {
	cfg, err := c.config(a)
	if err != nil {
		return err
	}
	if c.Chat {
		return c.serveChats(a, cfg)
	}
	if c.Register != "" { // fail early if no node responds
		opts, err := c.clientOptions(10 * time.Second)
		if err != nil {
			return err
		}
		cl, err := client.NewWithOptions(c.Register, opts)
		if err != nil {
			return fmt.Errorf("%w: --register: %w", errUsage, err)
		}
		cfg.Register, cfg.RegisterToken, cfg.RegisterTLS = cl.Base(), opts.Token, opts.TLS
		var starting *client.Starting
		switch err := cl.Get(a.ctx, "/health", nil, nil); {
		case errors.As(err, &starting):
			fmt.Fprintln(a.stderr, "waiting:", starting.Waits())
		case err != nil:
			return err
		}
	}
	fleet, err := mockengine.New(cfg)
	if errors.Is(err, mockengine.ErrConfig) {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if err != nil {
		return err
	}
	network, err := zmq.New(zmq.Config{Logger: a.log})
	if err != nil {
		return err
	}
	defer network.Close()
	if err := fleet.Open(network); err != nil {
		return err
	}
	for _, e := range fleet.Endpoints() {
		a.log.Debug("publisher", "instance", e.Instance, "rank", e.Rank, "format", e.Format, "endpoint", e.Publish, "replay", e.Replay)
	}
	var done <-chan struct{}
	if c.Stay {
		done = fleet.Done()
	}
	stop := func() {}
	if !c.Quiet {
		stop = progressUntil(done, a.stderr, func() string {
			s := fleet.Stats()
			return fmt.Sprintf("trace %v  requests %d  batches %d  stored %d  removed %d  held %d", s.TraceTime.Round(time.Second), s.Admitted, s.Batches, s.Stored.Blocks, s.Removed.Blocks, s.Held[0]+s.Held[1])
		}, "The trace has ended; the workers stay until Ctrl-C.")
	}
	err = fleet.Run(a.ctx)
	stop()
	if err != nil {
		return err
	}
	if _, err = io.WriteString(a.stdout, fleet.Stats().String()); err != nil || c.Register == "" || c.Keep || a.ctx.Err() != nil {
		return err
	}
	_, err = fmt.Fprintln(a.stderr, "The workers are unregistered, so queries find nothing of them any more; with --stay they go on serving.")
	return err
}

func (c *mockCmd) config(a *app) (mockengine.Config, error) {
	cfg := mockengine.Config{
		Workers: c.Workers, Ranks: c.Ranks, Repeat: c.Repeat, BlockSize: c.BlockSize, Capacity: c.Capacity, HostCapacity: c.Host, Buffer: c.Buffer,
		AnnounceCopies: c.Copies, HashOnlyOffload: c.HashOnly, Window: c.Window,
		Speedup: c.Speedup, MaxBlockRate: c.MaxRate, Host: c.BindHost, BasePort: c.BasePort, Register: c.Register, Unregister: !c.Keep,
		PrefillRate: c.PrefillRate, DecodeRate: c.DecodeRate,
		FirstInstance: c.First, Model: c.Model, RoutingGroup: c.Group, Stay: c.Stay, Logger: a.log,
	}
	if c.Requests < 0 || c.Workers < 1 || c.Buffer < 1 {
		return cfg, fmt.Errorf("%w: --workers and --buffer must be at least 1, --requests not below 0", errUsage)
	}
	if !(c.PrefillRate >= 1 && c.DecodeRate >= 0.01) || max(c.PrefillRate, c.DecodeRate) > 1e9 {
		return cfg, fmt.Errorf("%w: --prefill-rate must be 1 to 1e9, and --decode-rate 0.01 to 1e9", errUsage)
	}
	var err error
	if cfg.Formats, err = mockengine.ParseFormats(c.Format); err != nil {
		return cfg, fmt.Errorf("%w: --format: %w", errUsage, err)
	}
	for _, f := range c.Fault {
		fault, err := mockengine.ParseFault(f)
		if err != nil {
			return cfg, fmt.Errorf("%w: %w", errUsage, err)
		}
		cfg.Faults = append(cfg.Faults, fault)
	}
	if c.Trace != "" {
		if cfg.Trace, err = trace.ReadFile(c.Trace); err != nil {
			return cfg, err
		}
		if c.Requests > 0 {
			cfg.Trace = cfg.Trace.Head(c.Requests)
		}
		return cfg, nil
	}
	n := c.Requests
	if n == 0 {
		n = 1000
	}
	cfg.Generate = trace.DefaultGenerate(n)
	cfg.Generate.Seed = c.Seed
	return cfg, nil
}
