package api

import "fmt"

// Shortfall is memory that the cluster lacks for its streams and replicas.
type Shortfall struct {
	Without string `json:"without,omitempty"` // the member whose loss would cause it; empty if it exists now
	Bytes   uint64 `json:"bytes"`
}

func (d *diagnosis) shortfalls(list []Shortfall) {
	const remedy = "add a node, or raise the nodes' memory"
	var losses []string
	for _, s := range list {
		size := fmt.Sprintf("%d MiB", (s.Bytes+1<<20-1)>>20)
		if s.Without == "" {
			d.add("no_room", Warning, "no node has room for %s of replicas and streams: %s", size, remedy)
		} else {
			losses = append(losses, fmt.Sprintf("%s (%s short)", s.Without, size))
		}
	}
	if len(losses) > 0 {
		d.add("no_spare_room", Warning, "the other nodes could not hold the share of %s: %s", firstOf(losses, len(losses)), remedy)
	}
}
