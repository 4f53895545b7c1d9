package live

import (
	"cmp"
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
)

// notableResyncWait is the share of the time from which a wait limits a node's resyncs.
const notableResyncWait = 0.5

// resyncWaitTexts explains the causes of api.NodeLoad.ResyncWaitCause. docs/runbook.md has the same list.
var resyncWaitTexts = map[string]string{
	"deferred":  "a failover or quarantine to end",
	"retry":     "a retry: see \"fill failed\" in its log",
	"memory":    "memory: give it more",
	"source":    "dumps from other owners: check their load",
	"index":     "its lanes: give it more CPU and --lanes",
	"copy_rate": "--copy-rate: raise or remove that limit",
	"cpu":       "CPU, which queries and events get first",
	"network":   "the new owners: check their network and CPU",
}

// resyncNotes says what limits each node's resyncs. That is no problem, because every resync has some limit.
func resyncNotes(nodes []api.Member) (notes []api.Problem) {
	for _, n := range nodes {
		if n.Load == nil || n.Load.ResyncWait < notableResyncWait {
			continue
		}
		cause := cmp.Or(resyncWaitTexts[n.Load.ResyncWaitCause], n.Load.ResyncWaitCause) // a later release may add causes
		text := fmt.Sprintf("%s's resyncs wait %.0f %% of the time for %s", n.Name, 100*n.Load.ResyncWait, cause)
		notes = append(notes, api.Problem{Node: n.Name, Text: text})
	}
	return notes
}
