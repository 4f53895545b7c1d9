package main

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/router/routing"
)

// routerProcess is what a proxy or picker holds, and the next process needs: the ports, and the node of engineArgs.
type routerProcess struct {
	*succession.Process
	ctx context.Context // the router serves until it ends
	// release frees the ports and the node. The router calls it as its drain begins, and the command again for the result.
	release func() error
}

// startRouter opens the ports that have an address, and starts the engines' node. ports[0] is --listen, which inherited
// replaces unless it is nil.
func (f *engineArgs) startRouter(a *app, line *kong.Context, core *routing.Config, inherited net.Listener, ports ...succession.Port) (*routerProcess, error) {
	listen := ports[0].Address
	cfg := succession.Config{Name: listen, Listen: listenTCP, Log: a.log}
	if inherited != nil {
		cfg.Name = inherited.Addr().String()
		ports = ports[1:]
	}
	cfg.Ports = slices.DeleteFunc(ports, func(p succession.Port) bool { return p.Address == "" && p.Flag != "--listen" })
	switch {
	case succession.Launched():
		cfg.Name = succession.Unit()
		cfg.Restart = succession.FollowLauncher()
	case strings.HasSuffix(cfg.Name, ":0"):
		cfg.Name = ""
	}
	turn, err := succession.Begin(a.ctx, cfg)
	if err != nil {
		return nil, err
	}
	// Until the previous node has stopped, its /ready could pass for that of the next one.
	go func() {
		<-turn.Previous()
		succession.ReportStart()
	}()
	during := *a
	during.ctx = turn.Context()
	if turn.TookOver() {
		f.previous = turn.Previous()
	}
	// The previous node keeps the data directory locked for seconds, so the drains pass from process to process.
	if json.Unmarshal(turn.Note(), &core.Drains) != nil {
		core.Drains = nil
	}
	core.OnDrains = func(drains routing.Drains) {
		note, _ := json.Marshal(drains) // strings and integers cannot fail
		turn.SetNote(note)
	}
	ctx, stopEngines, err := f.startEngines(&during, line, listen, core)
	if err != nil {
		turn.Release()
		return nil, err
	}
	p := &routerProcess{Process: turn, ctx: ctx}
	core.OwnNode = runsOwnNode(line)
	free := turn.Yield // the index may be down, so the next process needs the drains from this one
	if core.OwnNode {
		free = turn.Release // the data directory has newer drains than this process
	}
	p.release = sync.OnceValue(func() error {
		defer free()
		turn.ClosePorts()
		return stopEngines()
	})
	core.OnDrain = func() { _ = p.release() }
	return p, nil
}

// end adds the error of release to a command's result. A launched router that has not failed outlasts the earlier
// processes, because systemd knows only the last one, and a shutdown of the machine would cut their responses.
func (p *routerProcess) end(result *error) {
	*result = errors.Join(*result, p.release())
	p.Release()
	if *result == nil && succession.Launched() {
		p.AwaitPreviousExit()
	}
}
