package main

import (
	"errors"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/client"
)

// errUsage marks command-line errors that a command detects after parsing.
var errUsage = errors.New("invalid usage")

func exitCode(err error) int {
	switch {
	case errors.Is(err, errUsage), errors.Is(err, node.ErrOnlySelf), errors.Is(err, node.ErrNeedsKey), errors.Is(err, client.ErrBadRequest):
		return exitUsage
	case errors.Is(err, client.ErrNotFound):
		return exitNotFound
	case errors.Is(err, client.ErrNoServer):
		return exitNoServer
	}
	return exitFailed
}
