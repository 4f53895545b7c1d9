package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
)

// mockChatFlags describe mock engines that take their requests over HTTP.
type mockChatFlags struct {
	Chat        bool    `help:"Serve chats over HTTP instead of playing a trace, and print the engines' URLs."`
	Slots       int     `help:"Requests that an engine runs at once, with --chat. Further ones wait in order of arrival." default:"8"`
	PrefillRate float64 `help:"Prompt tokens that a worker computes in a second." default:"20000"`
	DecodeRate  float64 `help:"Output tokens of a request in a second. With --chat, prefills and other requests lower it." default:"50"`
}

const (
	// mockBatchTokens is the prompt tokens that one pass computes at most, as vLLM's default on a large GPU.
	mockBatchTokens = 8192
	maxChatEngines  = 1000
)

// serveChats runs the engines until interrupted.
func (c *mockCmd) serveChats(a *app, cfg mockengine.Config) error {
	switch {
	case c.Register != "":
		return fmt.Errorf("%w: --chat excludes --register; give the printed URLs to kvcluster register or kvcluster proxy", errUsage)
	case c.Slots < 1 || c.Workers > maxChatEngines:
		return fmt.Errorf("%w: with --chat, --slots must be at least 1, and --workers at most %d", errUsage, maxChatEngines)
	}
	cfg.Formats = []mockengine.Format{mockengine.VLLMMap}
	cfg.Faults = nil
	cfg.Slots = c.Slots
	cfg.PrefillChunk = mockBatchTokens
	fleet, err := mockfleet.Start(c.Workers, cfg, nil, a.log)
	if errors.Is(err, mockengine.ErrConfig) {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if err != nil {
		return fmt.Errorf("start the mock engines: %w; check --bind-host and --base-port", err)
	}
	if _, err := fmt.Fprintln(a.stdout, strings.Join(fleet.URLs, "\n")); err != nil {
		return errors.Join(err, fleet.Close())
	}
	if !c.Quiet {
		fmt.Fprintf(a.stderr, "The engines serve the model %q until Ctrl-C. To route to them:\n  kvcluster proxy %s\n", c.Model, strings.Join(fleet.URLs, " "))
	}
	return errors.Join(fleet.Run(a.ctx), fleet.Close())
}
