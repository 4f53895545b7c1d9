package main

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/node"
)

func TestCopyRateReachesTheNode(t *testing.T) {
	var cfg node.Config
	f := clusterFlags{Data: t.TempDir(), CopyRate: "200M"}
	if err := f.apply(&cfg, ""); err != nil {
		t.Fatal(err)
	}
	if cfg.Cluster.ResyncRate != 200<<20 {
		t.Errorf("%d bytes a second", cfg.Cluster.ResyncRate)
	}
}
