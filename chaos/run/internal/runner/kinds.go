package runner

import (
	"slices"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

// kind is a kind of fault. run injects it, records evidence and undoes it.
type kind struct {
	name     string
	run      func(*trial) error
	effect   check.Effect
	loss     check.Loss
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
	{"kill-one", killSome(1), check.NodeExit, check.LossNoReplay, dead},
	{"kill-two", killSome(2), check.NodeExit, check.LossAll, dead},
	{"kill-all", killAll, check.NodeExit, check.LossNoReplay, nil},
	{"kill-old-snapshots", killWithOldSnapshots, check.NodeExit, check.LossAll, nil},
	{"kill-during-join", killDuringJoin, check.NodeExit, check.LossNoReplay, dead},
	{"kill-during-leave", killDuringLeave, check.NodeExit, check.LossNoReplay, dead},
	{"pause", pause, check.NodeSilent, check.LossNoReplay, dead},
	{"pause-brief", pauseBriefly, check.NodeSilent, check.LossNoReplay, nil},
	{"isolate-node", isolate(1, 0), check.NodeSilent, check.LossNoReplay, dead},
	{"isolate-minority", isolate(2, 0), check.NodeSilent, check.LossAll, dead},
	{"zone-outage", zoneOutage, check.NodeSilent, check.LossNoReplay, dead},
	{"cut-followers", cutFollowers, check.NodeSilent, check.LossNoReplay, []string{"link_cut"}},
	{"cut-one-way", cutOneWay, check.NodeSilent, check.LossNoReplay, []string{"node_dead", "node_stuck"}},
	{"cut-gossip", isolate(1, gossipPort), check.NodeImpaired, check.LossNoReplay, dead},
	{"cut-raft", isolate(1, raftPort), check.NodeImpaired, check.LossNoReplay, []string{"node_stuck", "stale_map", "no_leader"}},
	{"cut-links", isolate(1, linkPort), check.NodeImpaired, check.LossNoReplay, stuck},
	{"cut-engines", cutEngines, check.EngineCut, check.LossNoReplay, []string{"no_publisher"}},
	{"packet-loss", losePackets, check.NodeImpaired, check.LossNoReplay, nil},
	{"disk-full", fillDisk, check.NodeImpaired, check.LossNoReplay, []string{"disk_full"}},
	{hungDisk, hangDisk, check.NodeImpaired, check.LossNoReplay, []string{"disk_stalled"}},
	{"corrupt-snapshot", corruptSnapshot, check.NodeExit, check.LossNoReplay, []string{"snapshot_damaged"}},
	{"disk-lost", loseDisk, check.NodeExit, check.LossNoReplay, dead},
	{"cpu-starvation", starve, check.NodeImpaired, check.LossNoReplay, nil},
	{"cpu-share", shareCPU, check.NodeImpaired, check.LossNoReplay, nil},
	{"slow-card", slowCard, check.CardFull, check.LossNoReplay, nil},
	{"memory-full", lowerBudget, check.MemoryFull, check.LossNone, []string{"memory_low"}},
	{"overload", overload, check.Overload, check.LossNoReplay, []string{"behind"}},
	{"silent-replay", silenceReplay, check.ReplaySilent, check.LossNoReplay, silent},
	{"engine-restart", restartEngine, check.EngineRestart, check.LossNoReplay, nil},
	{"join", join, check.Planned, check.LossNone, nil},
	{"leave", leave, check.Planned, check.LossNone, nil},
	{"rolling-restart", rollingRestart, check.Planned, check.LossNone, nil},
	{"rolling-restart-fast", restartAtOnce, check.Planned, check.LossNone, nil},
	{"rolling-restart-silent", restartWithSilentReplay, check.Planned, check.LossNone, silent},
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
