package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func TestNodeFlagKeepsTheTokenOfTheFile(t *testing.T) {
	cleanEnvironment(t)
	engine, address := newEngineSlot(t).start("m", 4, ""), filepath.Join(t.TempDir(), "address")
	file := inputFile(t, "node-flag:\n  register-token-file: "+inputFile(t, "secret-for-register\n"))
	startRouter(t, "proxy", anyNodePort, engine.URL, "--config", file, "--node-flag", "lanes=1", "--node-flag", "address-file="+address)
	if code, _, errs := kvcluster(t, "register", "7", engine.URL, "-s", awaitFile(t, address)); code == exitOK || !strings.Contains(errs, "401") {
		t.Errorf("a registration without a token: exit code %d, %s", code, errs)
	}
}

func TestSettingsCombineByName(t *testing.T) {
	const proxy = "proxy http://h "
	for _, c := range []struct{ file, workers, args, want string }{
		{file: "node-flag: {allow-engines: A,B}", args: proxy, want: `line 1: "B" has no value`},
		{file: "node-flag: {allow-engines: 'A,B'}", args: proxy, want: "[A B] zone="},
		{file: "node-flag: {allow-engines: [A, B]}", args: proxy, want: "[A B] zone="},
		{file: "node-flag:\n  allow-engines: A,B", args: proxy, want: "[A B] zone="},
		{file: "node-flag: {allow-engines: [A, 'fd00::/8', 10.0.0.0/8], zone: null}", args: proxy, want: "[A fd00::/8 10.0.0.0/8] zone="},
		{file: "node-flag: {allow-engines: [A, B], zone: a}", args: proxy + "--node-flag zone=b", want: "[A B] zone=b"},
		{file: "node-flag: {allow-engines: [A, B], zone: a}", args: proxy + "--node-flag allow-engines=C", want: "[C] zone=a"},
		{file: "node-flag: {allow-engines: [A, B], zone: a}", args: proxy + "--allow-engines C", want: "[C] zone=a"},
		{file: "allow-engines: A", args: proxy + "--node-flag allow-engines=C", want: "[C] zone="},
		{file: "node-flag: {zone: a,b}", args: proxy + "--node-flag lanes=1", want: `"b" has no value`},
		{file: "node-flag: {zone: {a: b}}", args: proxy, want: "must be a plain value"},
		{file: "node-flag: {zone: [a, b]}", args: proxy, want: "[] zone=a,b"},
		{file: "node-flag: {zone: }", args: proxy, want: `"zone" has no value`},
		{file: "config: other.yaml", args: "serve", want: `unknown keys: "config"`},
		{file: "workers: {1: f, 2: f, 3: f}", workers: "1=e,2=e", args: "serve --workers 1=c", want: "[1=c 2=e 3=f]"},
		{file: "workers: 1=f,2=f", workers: "1=e", args: "serve", want: "[1=e 2=f]"},
		{file: "workers: 1=f,2=f", args: "serve", want: "[1=f 2=f]"},
		{file: "default: {model: f, group: f}", args: "discover --selector a=b --default model=c", want: "map[group:f model:c]"},
	} {
		r := newSettingsRig(t)
		t.Setenv("KVCLUSTER_WORKERS", c.workers)
		dropEmpty()
		got, err := r.combined(t, c.file, strings.Fields(c.args))
		if got != c.want && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s with %q: %q, %v; want %s", c.args, c.file, got, err, c.want)
		}
	}
}

// combined describes the settings that a command gets from pairs.
func (r *settingsRig) combined(t *testing.T, text string, args []string) (string, error) {
	file, err := newFileResolver(inputFile(t, text))
	if err != nil {
		return "", err
	}
	r.file = *file
	var line *kong.Context
	if line, err = r.parser.Parse(args); err != nil {
		return "", err
	}
	if err := combinePairs(line, file); err != nil {
		return "", err
	}
	switch args[0] {
	case "serve":
		return fmt.Sprint(r.c.Serve.Workers), nil
	case "discover":
		return fmt.Sprint(r.c.Discover.Default), nil
	}
	s, err := r.c.Proxy.serveCommand(line, newLogger(&r.log, false, false))
	if err != nil {
		return "", err
	}
	return fmt.Sprint(s.AllowEngines, " zone=", s.Zone), nil
}
