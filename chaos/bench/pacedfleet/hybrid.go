package pacedfleet

import "slices"

// StateGroup is a second cache group, which makes the model hybrid. The zero value is none.
// Unlike vLLM's, it evicts a block together with the full-attention group.
type StateGroup struct {
	// Window is the blocks that the group needs before a checkpoint. A group with 1 has Mamba state.
	Window int
	// Interval is the blocks between two checkpoints of a request. With 0, the group has vLLM's default: a checkpoint
	// at the end of each prompt, and with Mamba state also at the end of each answer.
	Interval int
}

// The layouts of vLLM's hybrid models. A window has 128 tokens at BlockSize.
var (
	Window    = StateGroup{Window: 8}
	WindowAll = StateGroup{Window: 8, Interval: 1}
	Mamba     = StateGroup{Window: 1}
)

func (g StateGroup) exists() bool { return g.Window > 0 }

func (g StateGroup) isMamba() bool { return g.Window == 1 }

// keptOfPrompt returns the blocks at the end of a prompt that request.kept gets.
func (g StateGroup) keptOfPrompt() int {
	if g.Interval > 0 {
		return 0
	}
	return g.Window
}

// keptOfAnswer is keptOfPrompt for an answer.
func (g StateGroup) keptOfAnswer() int {
	if g.isMamba() {
		return g.keptOfPrompt()
	}
	return 0
}

// retains reports whether the group stores a block of s.
func (g StateGroup) retains(s *span, block int) bool {
	switch {
	case !g.exists():
		return false
	case s.marker != 0:
		return true
	case s.start == 0:
		return g.Interval > 0 || block >= s.to-g.Window
	case g.Interval > 0:
		return block%g.Interval >= g.Interval-g.Window
	}
	return slices.ContainsFunc(s.kept, func(r blockRange) bool { return r.from <= block && block < r.to })
}

// resumable returns the last checkpoint within the first blocks of a request.
func (g StateGroup) resumable(r request, blocks int) int {
	s := span{start: r.start, kept: r.kept}
	end := blocks
	for block := end - 1; block >= max(0, end-g.Window); block-- { // the system prompt ends with a whole window
		if !g.retains(&s, block) {
			end = block
		}
	}
	return end
}
