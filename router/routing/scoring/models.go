package scoring

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/recent"
)

// modelTrait is something that the scores of a model have shown.
type modelTrait struct {
	model string
	kind  traitKind
}

type traitKind int

const (
	resumesAtCheckpoints traitKind = iota
	hasLowerTier
	lacksFullAttention
)

// noFullAttention is the reason of an api.Doubt.
const noFullAttention = "no_full_attention"

// modelTraits learns for which models the index may show nothing of a head, although a rank holds the whole prompt.
type modelTraits struct {
	shown *recent.Shared[modelTrait, struct{}]
}

func (m modelTraits) has(model string, kind traitKind) bool {
	_, shown := m.shown.Get(modelTrait{model, kind})
	return shown
}

// hidesHeads is true for a hybrid model with a lower tier, because the index reports blocks without a checkpoint only
// on the device. Without full attention it reports none.
func (m modelTraits) hidesHeads(model string) bool {
	return m.has(model, lacksFullAttention) || m.has(model, resumesAtCheckpoints) && m.has(model, hasLowerTier)
}

func (m modelTraits) learn(model string, found *api.RankScores) {
	var shown [lacksFullAttention + 1]bool
	for i, own := range found.Prefixes {
		run := found.Runs[i]
		shown[resumesAtCheckpoints] = shown[resumesAtCheckpoints] || own.FullAttention > run.Disk
		shown[hasLowerTier] = shown[hasLowerTier] || max(own.CPU, own.Disk, own.External) > 0 || run.Disk > run.GPU
	}
	for _, doubt := range found.Doubts {
		shown[lacksFullAttention] = shown[lacksFullAttention] || doubt.Reason == noFullAttention
	}
	for kind, is := range shown {
		if is {
			m.shown.Put(modelTrait{model, traitKind(kind)}, struct{}{})
		}
	}
}
