package main

import (
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cluster/node"
)

func serveConfig(t *testing.T, args string) (node.Config, error) {
	t.Helper()
	var c commands
	k, err := kong.New(&c, kong.DefaultEnvars("KVCLUSTER"))
	if err == nil {
		_, err = k.Parse(strings.Fields("serve " + args))
	}
	if err != nil {
		return node.Config{}, err
	}
	return c.Serve.config("")
}

func TestDynamoCommandLine(t *testing.T) {
	cleanEnvironment(t)
	const workers = "--block-size 16 --workers 1=tcp://a:5557,1:1=tcp://a:5558 "
	cfg, err := serveConfig(t, workers+"--port 8091 --threads 3 --tenant-id t --replay-endpoints 1:1=a:6558")
	if err != nil {
		t.Fatal(err)
	}
	if w := cfg.Workers; cfg.Router.Address != "0.0.0.0:8091" || cfg.Index.Lanes != 3 || w[0].ReplayEndpoint != "" || w[1].ReplayEndpoint != "tcp://a:6558" || w[0].Group.RoutingGroup != "default" {
		t.Errorf("%+v", cfg)
	}
	for args, want := range map[string]string{
		"--port 1 --listen :2": "give only one", "--port 70000": "--port", "--replay-endpoints 2=a:1": "not in --workers", "--replay-endpoints 1": "--replay-endpoints",
	} {
		if _, err := serveConfig(t, workers+args); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", args, err)
		}
	}
}

func TestPortIgnoresTheKubernetesVariable(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_PORT", "tcp://10.96.0.5:8090")
	if cfg, err := serveConfig(t, ""); err != nil || cfg.Router.Address != "127.0.0.1:8090" {
		t.Errorf("%q, %v", cfg.Router.Address, err)
	}
}
