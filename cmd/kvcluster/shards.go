package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
)

type shardsCmd struct {
	serverFlags
	All  bool `help:"Print one line per partition." short:"a"`
	JSON bool `help:"Print the response of GET /shards." name:"json"`
}

// Help shows the views.
func (shardsCmd) Help() string {
	return `A partition is a piece of the index; its replicas are on different nodes. A hot partition is
striped: each owner holds the blocks of some of the workers. A change moves replicas.

Examples:
  kvcluster shards
  kvcluster shards --all
  kvcluster shards --json | jq '.changes'`
}

// shardsBody prints the response of GET /shards.
type shardsBody api.Shards

// Run prints the shard map.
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
		return fmt.Errorf("unexpected response from /shards: %w", err)
	}
	if c.All {
		return s.printAll(a.stdout)
	}
	return s.print(a.stdout)
}

// print summarizes how the partitions are distributed over the nodes.
func (s *shardsBody) print(w io.Writer) error {
	type share struct {
		owned, ready, resyncing int
		blocks                  uint64
		counted, dead           bool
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
	for _, p := range s.Partitions {
		ready, blocks := 0, blocksOf(p)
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
			of(r).resyncing++
		}
		if ready == len(p.Owners) && ready > 0 {
			complete++
		}
		if p.Replicas(func(o api.Owner) bool { return o.Ready }) == 0 {
			unread++
		}
	}
	fmt.Fprintf(w, "%d partitions: %d with all their owners ready, %d unavailable\n", len(s.Partitions), complete, unread)
	if all > 0 {
		fmt.Fprintf(w, "%s blocks held; the largest partition, %d, has %.0f %% of them\n", live.Count(float64(all)), heaviest, 100*float64(largest)/float64(all))
	}
	for _, p := range s.Partitions {
		if p.Striped() {
			fmt.Fprintf(w, "partition %d is striped over %d nodes: %s\n", p.Partition, len(p.Owners), ownerList(p))
		}
	}
	fmt.Fprintln(w)
	most := uint64(1)
	for _, n := range nodes {
		most = max(most, n.blocks)
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tALIVE\tOWNS\tREADY\tRESYNCING\tBLOCKS\t")
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		n := nodes[name]
		alive, blocks := "yes", "-"
		if n.counted {
			blocks = live.Count(float64(n.blocks))
		}
		if n.dead {
			alive = "NO"
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\t%s\t%s\n", name, alive, n.owned, n.ready, n.resyncing, blocks, strings.Repeat("█", int(n.blocks*32/most)))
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
		fmt.Fprintf(w, "\nchange %d: %s; this node has resynced %d of %d replicas, %s bytes, %s/s; waiting for %s\n",
			j.ID, strings.Join(parts, ", "), j.Done, j.Total, live.Count(float64(j.Bytes)), live.Count(float64(j.Rate)), orDash(strings.Join(j.Waiting, ", ")))
	}
	return nil
}

// blocksOf falls back to the fullest owner: servers without stripes do not report the total.
func blocksOf(p api.Partition) uint64 {
	blocks := p.Blocks
	for _, o := range p.Owners {
		if o.Blocks != nil && !p.Striped() {
			blocks = max(blocks, *o.Blocks)
		}
	}
	return blocks
}

// printAll writes one line per partition.
func (s *shardsBody) printAll(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "PARTITION\tBLOCKS\tOWNERS\tRESYNCING")
	for _, p := range s.Partitions {
		fmt.Fprintf(t, "%d\t%d\t%s\t%s\n", p.Partition, blocksOf(p), orDash(ownerList(p)), orDash(strings.Join(p.Receivers, ", ")))
	}
	return t.Flush()
}

func ownerList(p api.Partition) string {
	var owners []string
	for _, o := range p.Owners {
		name := o.Name
		if len(o.Stripes) > 0 {
			name += fmt.Sprintf(" %d/%d", len(o.Stripes), api.Stripes)
		}
		switch {
		case !o.Alive:
			name += " (dead)"
		case !o.Ready:
			name += " (not ready)"
		}
		owners = append(owners, name)
	}
	return strings.Join(owners, ", ")
}
