package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/cmd/internal/live"
	"github.com/kvcluster/kvcluster/router/api"
)

type shardsCmd struct {
	serverFlags
	All  bool `help:"One line a partition." short:"a"`
	JSON bool `help:"Print JSON, as GET /shards answers." name:"json"`
}

// Help shows the views.
func (shardsCmd) Help() string {
	return `A partition is a piece of the index; every one has its copies on different nodes. A change
makes copies at other nodes, or gives some up.

Examples:
  kvcluster shards
  kvcluster shards --all
  kvcluster shards --json | jq '.changes'`
}

// shardsBody prints the response of GET /shards.
type shardsBody api.Shards

// Run prints the map.
func (c *shardsCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var raw json.RawMessage
	if err := cl.Get(a.ctx, "/shards", nil, &raw); err != nil {
		return err
	}
	if c.JSON {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	var s shardsBody
	if err := json.Unmarshal(raw, &s); err != nil {
		return fmt.Errorf("the answer of /shards is not what was expected: %w", err)
	}
	if c.All {
		return s.printAll(a.stdout)
	}
	return s.print(a.stdout)
}

// print draws how the partitions lie on the nodes.
func (s *shardsBody) print(w io.Writer) error {
	type share struct {
		owned, ready, filling int
		blocks                uint64
		counted, dead         bool
	}
	nodes := map[string]*share{}
	of := func(name string) *share {
		if nodes[name] == nil {
			nodes[name] = &share{}
		}
		return nodes[name]
	}
	complete, unread := 0, 0
	var all, largest uint64 // blocks, each counted at one owner
	heaviest := 0
	for i, p := range s.Partitions {
		ready, blocks := 0, s.blocks(i)
		all += blocks
		if blocks > largest {
			heaviest, largest = p.Partition, blocks
		}
		for _, o := range p.Owners {
			of(o.Name).owned++
			of(o.Name).dead = !o.Alive
			if o.Blocks != nil {
				of(o.Name).blocks += *o.Blocks
				of(o.Name).counted = true
			}
			if o.Ready {
				of(o.Name).ready++
				ready++
			}
		}
		for _, r := range p.Receivers {
			of(r).filling++
		}
		if ready == len(p.Owners) && ready > 0 {
			complete++
		}
		if ready == 0 {
			unread++
		}
	}
	fmt.Fprintf(w, "%d partitions: %d with all their owners ready, %d unavailable\n", len(s.Partitions), complete, unread)
	if all > 0 {
		fmt.Fprintf(w, "%s blocks held; the largest partition, %d, has %.0f %% of them\n", live.Count(float64(all)), heaviest, 100*float64(largest)/float64(all))
	}
	fmt.Fprintln(w)
	most := uint64(1)
	for _, n := range nodes {
		most = max(most, n.blocks)
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tSTATE\tOWNS\tREADY\tBEING FILLED\tBLOCKS\t")
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		n := nodes[name]
		state, blocks := "alive", "-"
		if n.counted {
			blocks = live.Count(float64(n.blocks))
		}
		if n.dead {
			state = "DEAD"
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\t%s\t%s\n", name, state, n.owned, n.ready, n.filling, blocks, strings.Repeat("█", int(n.blocks*32/most)))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, j := range s.Changes {
		to := map[string]int{}
		for _, m := range j.Moves {
			to[m.To]++
		}
		var parts []string
		for _, name := range slices.Sorted(maps.Keys(to)) {
			if name == "" {
				parts = append(parts, fmt.Sprintf("%d given up", to[name]))
			} else {
				parts = append(parts, fmt.Sprintf("%d to %s", to[name], name))
			}
		}
		fmt.Fprintf(w, "\nchange %d: %s; this node has filled %d of %d copies, %s bytes, %s/s; waiting for %s\n",
			j.ID, strings.Join(parts, ", "), j.Done, j.Total, live.Count(float64(j.Bytes)), live.Count(float64(j.Rate)), orDash(strings.Join(j.Waiting, ", ")))
	}
	return nil
}

// blocks are those that the fullest owner of a partition holds: the others have the same, or
// are being filled.
func (s *shardsBody) blocks(partition int) (most uint64) {
	for _, o := range s.Partitions[partition].Owners {
		if o.Blocks != nil {
			most = max(most, *o.Blocks)
		}
	}
	return most
}

// printAll writes one line a partition.
func (s *shardsBody) printAll(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "PARTITION\tBLOCKS\tOWNERS\tBEING FILLED")
	for i, p := range s.Partitions {
		var owners []string
		for _, o := range p.Owners {
			name := o.Name
			switch {
			case !o.Alive:
				name += " (dead)"
			case !o.Ready:
				name += " (not ready)"
			}
			owners = append(owners, name)
		}
		fmt.Fprintf(t, "%d\t%d\t%s\t%s\n", p.Partition, s.blocks(i), orDash(strings.Join(owners, ", ")), orDash(strings.Join(p.Receivers, ", ")))
	}
	return t.Flush()
}
