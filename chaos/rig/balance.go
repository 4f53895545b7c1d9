package rig

import (
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
)

// Unbalanced describes how a shard map differs from a settled one, or returns "". In a settled
// map every partition has all its replicas in sync, every member owns some, and none is moving.
func Unbalanced(shards api.Shards, members, replicas int) string {
	have := map[string]int{}
	for i, x := range shards.Partitions {
		if n := x.Replicas(func(api.Owner) bool { return true }); n != min(replicas, members) || !x.Striped() && len(x.Owners) != n {
			return fmt.Sprintf("partition %d has %d owners", i, len(x.Owners))
		}
		for _, o := range x.Owners {
			if !o.Ready {
				return fmt.Sprintf("%s is not ready for partition %d", o.Name, i)
			}
			have[o.Name]++
		}
	}
	if len(have) != members || len(shards.Changes) > 0 {
		return fmt.Sprintf("partitions %v, %d changes under way", have, len(shards.Changes))
	}
	return ""
}
