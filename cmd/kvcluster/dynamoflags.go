package main

import (
	"cmp"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/node"
)

// dynamoFlags let a command line of Dynamo's indexer start a node.
type dynamoFlags struct {
	// Kubernetes sets KVCLUSTER_PORT to a URL in every pod beside a Service named kvcluster.
	Port     *uint16 `help:"Listen on this port of every interface, and serve the APIs of Dynamo's indexer and Mooncake's conductor without a token. Replaces --listen." env:"KVCLUSTER_ANONYMOUS_PORT" group:"dynamo"`
	Threads  uint16  `help:"Same as --lanes, which takes precedence." group:"dynamo"`
	TenantID string  `help:"Ignored, as in Dynamo; use --routing-group." name:"tenant-id" group:"dynamo"`

	DynamoRecoveryPort uint16 `help:"Port on which the workers of kvcluster dynamo send recovered events; 0 = any free one. It opens with the first such worker." default:"0" group:"ingest"`
}

func (f dynamoFlags) apply(cfg *node.Config) error {
	cfg.Index.Lanes = cmp.Or(cfg.Index.Lanes, int(f.Threads))
	cfg.DynamoRecoveryPort = f.DynamoRecoveryPort
	if f.Port == nil {
		return nil
	}
	if cfg.Router.Address != "127.0.0.1:8090" {
		return fmt.Errorf("--port %d conflicts with --listen %s; give only one", *f.Port, cfg.Router.Address)
	}
	cfg.Router.Address = fmt.Sprintf("0.0.0.0:%d", *f.Port)
	return nil
}
