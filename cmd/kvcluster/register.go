package main

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type registerCmd struct {
	serverFlags
	Instance    string `arg:"" help:"Worker id as gateways know it (a number or a text)."`
	Endpoint    string `arg:"" help:"Address of its event publisher, tcp://host:port; tcp://*:port means: bind here, the engine connects."`
	Model       string `help:"Model name." required:"" short:"m"`
	BlockSize   uint32 `help:"Tokens per block (the engine's block or page size)." required:"" short:"b"`
	Group       string `help:"Routing group." default:"default" short:"g"`
	Rank        uint32 `help:"Data-parallel rank." default:"0" short:"r"`
	Replay      string `help:"Address of its replay socket; without it a lost batch costs the worker's cache."`
	Topic       string `help:"Only messages with this topic (needed when several engines push to one address)."`
	Lora        string `help:"LoRA name of events that carry none."`
	Salt        string `help:"Cache salt of events that carry none."`
	CountCopies bool   `help:"Count physical copies: a block stored twice must be removed twice."`
	JSON        bool   `help:"Print the node's answer as JSON." name:"json"`
}

// Help shows how engines are registered.
func (registerCmd) Help() string {
	return `Any node can be told; the cluster decides which one reads the stream. Give --replay where
the engine has it. Register each data-parallel rank that has a port of its own. What is
registered already in the same way stays as it is, and is no error. An engine that pushes
(tcp://*:PORT) is registered at the node that it pushes to: no other can read it.

Examples:
  kvcluster register 7 tcp://10.0.0.7:5557 --replay tcp://10.0.0.7:6557 --model llama-3 --block-size 16
  kvcluster register 7 tcp://10.0.0.7:5558 --rank 1 -m llama-3 -b 16 --replay tcp://10.0.0.7:6558
  kvcluster register pod-a 'tcp://*:5557' --topic kv@pod-a@llama-3 -m llama-3 -b 16`
}

// Run registers one rank.
func (c *registerCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	for _, e := range []string{c.Endpoint, c.Replay} {
		if err := checkDialled(e); err != nil {
			return fmt.Errorf("%w: %w", errUsage, err)
		}
	}
	same := api.Registration{Endpoint: c.Endpoint, Replay: c.Replay, Topic: c.Topic, Lora: c.Lora, Salt: c.Salt, CountCopies: c.CountCopies}
	body := struct {
		Instance  any    `json:"instance_id"`
		Model     string `json:"model_name"`
		BlockSize uint32 `json:"block_size"`
		Group     string `json:"routing_group"`
		Rank      uint32 `json:"dp_rank"`
		api.Registration
	}{instanceID(c.Instance), c.Model, c.BlockSize, c.Group, c.Rank, same}
	var raw []byte
	err = whenStarted(a, c.Timeout, func() error { return cl.Post(a.ctx, "/register", body, &raw) })
	done := "registered"
	var refused *client.Error
	if errors.As(err, &refused) && refused.Status == http.StatusConflict {
		if err = c.conflict(a, cl, same, err); err == nil {
			done, raw = "already registered:", []byte(`{"status":"ok"}`)
		}
	}
	if err != nil {
		return fmt.Errorf("register %s rank %d: %w", client.Printable(c.Instance), c.Rank, err)
	}
	if c.JSON {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	_, err = fmt.Fprintf(a.stdout, "%s %s rank %d at %s. See how its stream does: kvcluster workers\n", done, client.Printable(c.Instance), c.Rank, client.Printable(c.Endpoint))
	return err
}

// conflict looks at what is registered instead: nil when it is the same, so that a script may
// register again; else the refusal with what to do about it.
func (c *registerCmd) conflict(a *app, cl *client.Client, same api.Registration, refusal error) error {
	var ws []api.Worker
	if err := cl.Get(a.ctx, "/workers", nil, &ws); err != nil {
		return refusal
	}
	for _, w := range ws {
		if string(w.Instance) != c.Instance {
			continue
		}
		l, ok := w.Listeners[strconv.FormatUint(uint64(c.Rank), 10)]
		if ok && l.Registration == same && w.Model == c.Model && w.Group == c.Group && w.BlockSize == c.BlockSize {
			return nil
		}
		at, rank := "", ""
		if ok {
			at, rank = " at "+client.Printable(l.Endpoint), fmt.Sprintf(" --group %s --rank %d", client.Printable(w.Group), c.Rank)
		}
		return fmt.Errorf("%w%s; to change it, first: kvcluster unregister %s --model %s%s", refusal, at, client.Printable(c.Instance), client.Printable(w.Model), rank)
	}
	return refusal
}

// startPatience is how long a port may take to open, and lookAgain how often a node that is
// starting is asked.
const startPatience, lookAgain = 2 * time.Second, 200 * time.Millisecond

// whenStarted repeats a call while the node that it goes to is starting, as one that a script
// has started a moment ago.
func whenStarted(a *app, timeout time.Duration, call func() error) error {
	began := time.Now()
	for told := false; ; {
		err := call()
		var starting *client.Starting
		patience := startPatience
		if errors.As(err, &starting) {
			patience = timeout
		} else if !errors.Is(err, syscall.ECONNREFUSED) {
			return err
		}
		if time.Since(began)+lookAgain > patience {
			return err
		}
		if starting != nil && !told {
			fmt.Fprintln(a.stderr, "waiting:", starting.Waits())
			told = true
		}
		select {
		case <-a.ctx.Done():
			return a.ctx.Err()
		case <-time.After(lookAgain):
		}
	}
}
