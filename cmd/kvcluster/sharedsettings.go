package main

// Nodes, routers and commands may share one configuration file or environment, also across machines and users.
// It then names files that only the nodes have.

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/alecthomas/kong"
	"golang.org/x/sys/unix"
)

// dropFilesOfNodes unsets the shared settings whose files a router or a command cannot use. file may be nil.
func dropFilesOfNodes(log *slog.Logger, line *kong.Context, file *fileResolver) error {
	if flagNamed(line, "token-file") == nil { // the command calls no node
		return nil
	}
	drop := func(flag *kong.Flag, cause error) {
		log.Warn("setting ignored, because this process cannot use its file; it may be meant for the nodes",
			"flag", "--"+flag.Name, "file", flag.Target.String(), "error", cause)
		flag.Target.SetString("")
	}
	overridden := hasValue(line, "token-file") && !runsOwnNode(line)
	if key := flagNamed(line, "key-file"); !key.Target.IsZero() && !overridden {
		// Without the key, a node that needs a token refuses the call and says so.
		switch err := unix.Access(key.Target.String(), unix.R_OK); {
		case err == nil:
		case runsOwnNode(line) || onCommandLine(line, key):
			return fmt.Errorf("--key-file: %s: %w", key.Target.String(), err)
		default:
			drop(key, err)
		}
	}
	// A file that is only the router's has no keys that the router ignores.
	access := flagNamed(line, "access-log")
	if access == nil || access.Target.IsZero() || onCommandLine(line, access) || file == nil || len(ignoredKeys(line, file)) == 0 {
		return nil
	}
	err := unix.Access(access.Target.String(), unix.W_OK)
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Access(filepath.Dir(access.Target.String()), unix.W_OK)
	}
	if err != nil {
		drop(access, err)
	}
	return nil
}

func onCommandLine(line *kong.Context, flag *kong.Flag) bool {
	return slices.ContainsFunc(line.Path, func(p *kong.Path) bool { return p.Flag == flag && !p.Resolved })
}
