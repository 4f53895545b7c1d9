package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/auth"
)

func inputFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func FuzzInput(f *testing.F) {
	f.Add([]byte("1.5G"))
	f.Add([]byte("\xff\xfe1\x00"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if size, _ := parseSize(decodeText(raw)); size > 1<<63 {
			t.Errorf("size %d", size)
		}
	})
}

func TestSizes(t *testing.T) {
	for text, want := range map[string]uint64{
		"": 0, "0": 0, "0M": 0, "4096": 4096, "4096.0": 4096, "4096B": 4096, "1e+09": 1e9, "8K": 8 << 10, "512m": 512 << 20,
		"1G": 1 << 30, "1GB": 1 << 30, "1Gi": 1 << 30, " 1 GiB ": 1 << 30, "1.5G": 3 << 29, "2T": 2 << 40,
	} {
		if got, err := parseSize(text); got != want || err != nil {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"0.5", "1.5", "1.5\r", "1.5 B", "0.0001K", "-1", "1,5G", "1e30", "G", "NaN", "0x100"} {
		if got, err := parseSize(text); err == nil {
			t.Errorf("%q was read as %d", text, got)
		}
	}
}

func TestInputConfiguration(t *testing.T) {
	cleanEnvironment(t)
	r, err := newFileResolver(inputFile(t, "\ufeffdata:\nlisten: ~\nloops: ''\nname: &n 010\nzone: *n\npeers: [1.10, null, b]\n"+
		"max-message: 67108864.0\nmemory-limit: 1.5G\nblock-size: 16.0\nworkers: ['1=[::1]:5557']\n---\n"))
	if err != nil {
		t.Fatal(err)
	}
	var c commands
	if _, err := kong.Must(&c, kong.Resolvers(r)).Parse([]string{"serve"}); err != nil {
		t.Fatal(err)
	}
	s := c.Serve
	if s.Data != "" || s.Listen != "127.0.0.1:8090" || s.Name != "010" || s.Zone != "010" || s.MaxMessage != 64<<20 || !slices.Equal(s.Peers, []string{"1.10", "b"}) || r.moreDocuments {
		t.Errorf("%+v", s)
	}
	if cfg, err := s.config(""); err != nil || cfg.Index.MemoryLimit != 3<<29 || cfg.Workers[0].Endpoint != "tcp://[::1]:5557" {
		t.Errorf("%+v, %v", cfg, err)
	}
	if key, err := auth.ParseKeys([]byte("\ufeff" + strings.Repeat("61", 16) + "\r\n")); err != nil || string(key[0]) != strings.Repeat("a", 16) {
		t.Errorf("key %q, %v", key, err)
	}
}

func TestRepeatableFlagsInConfiguration(t *testing.T) {
	const defaults, workers = "map[group:010 model:a,b]", "[1=a:1 2:1=b:1]"
	for text, want := range map[string]string{
		"default: ['model=a,b', group=010]":         defaults,
		"default: {model: 'a,b', group: 010, x: ~}": defaults,
		"default:\n- model: a,b\n- group=010":       defaults,
		"default: model=a,b":                        "map[model:a,b]",
		"default: [model]":                          `line 1: expected NAME=VALUE, got "model"`,
		"default: {model: [a]}":                     "line 1: default must be a plain value",
		"default: {a: 1, a: 2}":                     "already defined",
		"default: &d {a: *d}":                       "must be a plain value",
		"workers: {1: 'a:1', '2:1': 'b:1'}":         workers,
		"workers: 1=a:1,2:1=b:1":                    workers,
		"peers: {a: b}":                             "peers must be a plain value",
		"sizes: [1e3, 2_000]":                       "[1000 2000]",
	} {
		var c struct {
			Default map[string]string `mapsep:"none"`
			Workers []string          `placeholder:"ID=ADDRESS"`
			Peers   []string
			Sizes   []int
		}
		r, err := newFileResolver(inputFile(t, text))
		if err == nil {
			_, err = kong.Must(&c, kong.Resolvers(r)).Parse(nil)
		}
		if got := fmt.Sprint(c, err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestInputWarningsAndLimits(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_LISEN", "x")
	t.Setenv("KVCLUSTER_WEIGHT", "2")
	// The invalid lane count ends the command after the warnings.
	_, _, errs := kvcluster(t, "serve", "--lanes=1000", "--replicas=2", "-c", inputFile(t, "zone: a\n---\nname: b\n"))
	want := []string{"first YAML document", "KVCLUSTER_LISEN", "--weight", "--replicas", "--zone"}
	for _, w := range want {
		if !strings.Contains(errs, w) || strings.Count(errs, "level=WARN") != len(want) {
			t.Errorf("want %d warnings, one about %s:\n%s", len(want), w, errs)
		}
	}
	large := inputFile(t, "")
	if err := os.Truncate(large, 100<<20); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"query", "-f", large}, {"version", "-c", large}, {"version", "-c", "/dev/zero"}, {"serve", "--data", t.TempDir(), "--key-file", large}} {
		if code, _, errs := kvcluster(t, args...); code != exitUsage || !strings.Contains(errs, "size limit of") {
			t.Errorf("%v: exit code %d: %s", args, code, errs)
		}
	}
	if code, out, _ := kvcluster(t, "help", "query"); code != exitOK || !strings.HasPrefix(out, "Usage: kvcluster query") {
		t.Errorf("help query: exit code %d: %s", code, out)
	}
}

func TestInputRegistration(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	resp, err := http.Post(url+"/register", "application/json", strings.NewReader("\ufeff"+
		`{"instance_id":"a\u001b[31m\nFAKE","model_name":"m\nFAKE","block_size":1,"endpoint":"inproc://engine","replay\n":1}`))
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if got := resp.Header.Get("X-Kvcluster-Warning"); resp.StatusCode != http.StatusCreated || got != `unknown fields ignored: "replay\n"` {
		t.Errorf("HTTP %d, warning %q", resp.StatusCode, got)
	}
	out := ok(t, "query", "--server", url, "-m", "m\nFAKE", "--tokens", "1", "--explain", "--instance", "a\x1b[31m\nFAKE")
	if want := `worker "a\x1b[31m\nFAKE" rank 0, model "m\nFAKE", `; !strings.HasPrefix(out, want) {
		t.Errorf("the explanation does not begin with %s:\n%s", want, out)
	}

	endpoint, replay := "127.0.0.1:1", "127.0.0.1:2"
	ok(t, "register", "2", endpoint, "--replay", replay, "-m", "plain", "-b", "1", "--server", url)
	out = ok(t, "workers", "-m", "plain", "--json", "--server", url)
	if !strings.Contains(out, `"tcp://`+endpoint+`"`) || !strings.Contains(out, `"tcp://`+replay+`"`) {
		t.Errorf("host:port was not expanded: %s", out)
	}
}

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
		{file: "node-flag: !!map {allow-engines: A,B}", args: proxy, want: `"B" has no value`},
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
