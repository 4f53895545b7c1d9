package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/node/keyring"
	"github.com/kvcluster/kvcluster/router/server"
)

func TestAccessOfAStartingMember(t *testing.T) {
	fixture, err := os.ReadFile("testdata/access-1/access.json")
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	keys, err := keyring.New([][]byte{make([]byte, 32)}, log)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		record  string
		hasData bool
		stage   gossip.KeyStage
		closed  bool
		failure string
	}{
		"a new node":                  {"", false, gossip.KeyUndecided, true, ""},
		"after a failed join":         {`{"format":1,"keyless":true}`, false, gossip.KeyUndecided, true, ""},
		"after an interrupted join":   {`{"format":1,"joining":true}`, true, gossip.KeyUndecided, true, ""},
		"from release 1.1":            {"", true, gossip.KeyUndecided, false, ""},
		"while it gets a key":         {`{"format":1,"keyless":true}`, true, gossip.KeyUndecided, false, ""},
		"from loopback without a key": {string(fixture), true, gossip.KeyUndecided, true, ""},
		"closed":                      {`{"format":1,"closed":true}`, true, gossip.KeyRequired, true, ""},
		"after --insecure with a key": {`{"format":1}`, true, gossip.KeyRequired, true, ""},
		"a damaged record":            {`{"format":1,"clo`, true, 0, false, "delete the file"},
		"a later format":              {`{"format":2}`, true, 0, false, "unknown format 2"},
	} {
		cfg := Config{Cluster: &ClusterConfig{Data: t.TempDir(), Keys: keys}}
		cfg.Router.Access.Closure = &server.Closure{}
		if c.record != "" {
			if err := os.WriteFile(filepath.Join(cfg.Cluster.Data, accessFile), []byte(c.record), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		access, err := newClosing(cfg, c.hasData, log)
		if err != nil || c.failure != "" {
			if err == nil || c.failure == "" || !strings.Contains(err.Error(), c.failure) {
				t.Errorf("%s: %v", name, err)
			}
			continue
		}
		if stage, closed := access.FirstStage(), cfg.Router.Access.Closure.IsClosed(); stage != c.stage || closed != c.closed {
			t.Errorf("%s: stage %d, closed %v", name, stage, closed)
		}
	}
}
