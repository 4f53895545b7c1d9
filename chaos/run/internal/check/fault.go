package check

import "time"

// Effect says how a fault may delay or lose events. It selects the staleness bound of
// docs/guarantees.md that applies while the fault lasts.
type Effect string

// The effects.
const (
	Planned       Effect = "planned"        // join, leave, rolling restart: ready nodes stay exact, and mark only slow handovers
	NodeExit      Effect = "node-exit"      // processes end and their sockets close
	NodeSilent    Effect = "node-silent"    // pause, or a network partition between nodes
	NodeImpaired  Effect = "node-impaired"  // packet loss, CPU starvation, bad disk, one plane cut
	CardFull      Effect = "card-full"      // a node gets less bandwidth than it uses
	EngineCut     Effect = "engine-cut"     // a silent network partition between a node and the engines
	EngineRestart Effect = "engine-restart" // an engine loses its cache and its replay buffer
	ReplaySilent  Effect = "replay-silent"  // a subscription breaks while the replay endpoint does not respond
	Overload      Effect = "overload"       // a node gets more events than it can read
	MemoryFull    Effect = "memory-full"    // any worker may lose blocks, without being cleared
)

// Loss says which workers may lose indexed blocks in a fault. Besides these, a worker may
// lose blocks if the fault outlasted its replay buffer.
type Loss string

// The losses.
const (
	LossNone     Loss = ""          // no stream is interrupted
	LossNoReplay Loss = "no-replay" // streams may fail over or reconnect: workers without replay
	LossAll      Loss = "all"       // every replica of some partition is lost: all workers
)

// Fault is one injected fault. Times are offsets from the start of the history.
type Fault struct {
	Kind    string
	Effect  Effect
	Targets []string      // nodes, or workers for EngineRestart and ReplaySilent
	Start   time.Duration // just before the injection
	End     time.Duration // when it was undone and every process was started again
	Settled time.Duration // when the wait for recovery ended
	// Evidence shows that the fault happened, such as a count of dropped packets.
	Evidence string
	// Problems are kinds of /status problems. Some node must report one of them between Start
	// and End. A fault that is too short to be detected lists none.
	Problems []string
	Loss     Loss
	// Growth is the highest rise of an overloaded node's resident memory, in bytes.
	Growth int64 `json:",omitempty"`
	// Error is set if the injection, the repair or the wait for recovery failed.
	Error string
}
