package main

import (
	"fmt"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/client"
)

type recoverCmd struct {
	Directory string `arg:"" help:"Data directory of a stopped node." type:"path"`
	Write     bool   `help:"Rewrite the directory. Without it, only show what the directory has."`
}

// Help gives the procedure.
func (recoverCmd) Help() string {
	return `Use it only when a quorum of data directories is lost for good. Stop all nodes and recover ONE
directory, the one with the highest Raft index. Its node becomes the only member of a new cluster
with the same workers, and rebuilds the index from the engines' replay. Start the other nodes
with empty directories.

Examples:
  kvcluster recover /var/lib/kvcluster
  kvcluster recover /var/lib/kvcluster --write`
}

// Run inspects or rewrites the directory.
func (c *recoverCmd) Run(a *app) error {
	r, err := node.Recover(c.Directory, c.Write, a.log)
	if err != nil {
		return err
	}
	var members []string
	for _, m := range r.View.Members {
		members = append(members, client.Printable(m.Name))
	}
	next := "nothing was changed; add --write to make %s the only member of a new cluster"
	if c.Write {
		next = "%s is now the only member of a new cluster; start it, then start the other nodes with empty data directories"
	}
	_, err = fmt.Fprintf(a.stdout, "Raft index %d, %d workers, members %s\n"+next+"\n",
		r.View.Index, len(r.View.Catalog.Workers()), strings.Join(members, ", "), client.Printable(r.Node))
	return err
}
