package runner

import (
	"slices"

	"github.com/kvcluster/kvcluster/chaos/run/internal/history"
)

// kind is a kind of fault. run injects it, records evidence and undoes it.
type kind struct {
	name     string
	run      func(*trial) error
	effect   history.Effect
	loss     history.Loss
	problems []string // /status must name one of them; nil if nothing is promised
}

var (
	dead   = []string{"node_dead"}
	stuck  = []string{"node_stuck"}
	silent = []string{"replay_silent"}
)

// hungDisk is the kind that needs rig.InterceptSyncs.
const hungDisk = "disk-hung"

// kinds run on nodes with 64 partitions, a key, HTTPS, tokens and --query-deadline=500ms. Eight engines publish in
// vLLM's and SGLang's formats, with a long, a short or no replay buffer, and a ninth in Dynamo's. Most prompts share a
// striped system prompt that is older than every buffer. Clients query every node, and keep registering a spare worker.
//
// Half of the random targets are the leader. cpu-share, slow-card and disk-hung stay until the other nodes are exact.
// LossNoReplay may clear affected workers whose replay is missing, silent, or shorter than the fault and its recovery.
var kinds = []kind{
	{"kill-one", killSome(1), history.NodeExit, history.LossNoReplay, dead},
	{"kill-two", killSome(2), history.NodeExit, history.LossAll, dead},
	{"kill-all", killAll, history.NodeExit, history.LossNoReplay, nil},
	{"kill-old-snapshots", killWithOldSnapshots, history.NodeExit, history.LossAll, nil},
	{"kill-during-join", killDuringJoin, history.NodeExit, history.LossNoReplay, dead},
	{"kill-during-leave", killDuringLeave, history.NodeExit, history.LossNoReplay, dead},
	{"pause", pause, history.NodeSilent, history.LossNoReplay, dead},
	{"pause-brief", pauseBriefly, history.NodeSilent, history.LossNoReplay, nil},
	{"isolate-node", isolate(1, 0), history.NodeSilent, history.LossNoReplay, dead},
	{"isolate-minority", isolate(2, 0), history.NodeSilent, history.LossAll, dead},
	{"zone-outage", zoneOutage, history.NodeSilent, history.LossNoReplay, dead},
	{"cut-followers", cutFollowers, history.NodeSilent, history.LossNoReplay, []string{"link_cut"}},
	{"cut-one-way", cutOneWay, history.NodeSilent, history.LossNoReplay, []string{"node_dead", "node_stuck"}},
	{"cut-gossip", isolate(1, gossipPort), history.NodeImpaired, history.LossNoReplay, dead},
	{"cut-raft", isolate(1, raftPort), history.NodeImpaired, history.LossNoReplay, []string{"node_stuck", "stale_map", "no_leader"}},
	{"cut-links", isolate(1, linkPort), history.NodeImpaired, history.LossNoReplay, stuck},
	{"cut-engines", cutEngines, history.EngineCut, history.LossNoReplay, []string{"no_publisher"}},
	{"packet-loss", losePackets, history.NodeImpaired, history.LossNoReplay, nil},
	{"disk-full", fillDisk, history.NodeImpaired, history.LossNoReplay, []string{"disk_full"}},
	{hungDisk, hangDisk, history.NodeImpaired, history.LossNoReplay, []string{"disk_stalled"}},
	{"corrupt-snapshot", corruptSnapshot, history.NodeExit, history.LossNoReplay, []string{"snapshot_damaged"}},
	{"disk-lost", loseDisk, history.NodeExit, history.LossNoReplay, dead},
	{"cpu-starvation", starve, history.NodeImpaired, history.LossNoReplay, nil},
	{"cpu-share", shareCPU, history.NodeImpaired, history.LossNoReplay, nil},
	{"slow-card", slowCard, history.CardFull, history.LossNoReplay, nil},
	{"memory-full", lowerBudget, history.MemoryFull, history.LossNone, []string{"memory_low"}},
	{"overload", overload, history.Overload, history.LossNoReplay, []string{"behind"}},
	{"silent-replay", silenceReplay, history.ReplaySilent, history.LossNoReplay, silent},
	{"engine-restart", restartEngine, history.EngineRestart, history.LossNoReplay, nil},
	{"join", join, history.Planned, history.LossNone, nil},
	{"leave", leave, history.Planned, history.LossNone, nil},
	{"rolling-restart", rollingRestart, history.Planned, history.LossNone, nil},
	{"rolling-restart-fast", restartAtOnce, history.Planned, history.LossNone, nil},
	{"rolling-restart-silent", restartWithSilentReplay, history.Planned, history.LossNone, silent},
}

// pairs change the number of members. They run one after the other, in either order, so
// that every other fault meets five nodes.
var pairs = [][]string{{"join", "leave"}, {"kill-during-join", "kill-during-leave"}}

// Kinds returns the names of all kinds of fault.
func Kinds() (names []string) {
	for _, k := range kinds {
		names = append(names, k.name)
	}
	return names
}

func kindNamed(name string) kind {
	if name == aftermath.name {
		return aftermath
	}
	return kinds[slices.Index(Kinds(), name)]
}
