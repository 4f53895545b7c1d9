package policy

// A hybrid model can resume only at a checkpoint. vLLM keeps one where a prompt leaves the cached
// full-attention blocks, which is its junction. So the second prompt with a shared prefix gains
// nothing itself, but must reach the first one's engine for the third to gain.

// junctionShare values a checkpoint that a request creates, as a share of the prefill that a hit
// there saves. Goodput rises with it, but a hit now must be worth more, even one in host memory.
const junctionShare = 0.75

// junctionWork returns the prefill that the candidate's new checkpoint would save a later request.
func (c *Candidate) junctionWork() float64 { return prefillWork(c.Cached, int(c.Junction)) }

// hitUnknown reports whether the candidate may reuse more or less than its score and its credit.
// A hybrid engine need not have a checkpoint where a credit ends.
func (c *Candidate) hitUnknown() bool {
	awaitsCheckpoint := c.Load.hybrid && c.Awaited > 0
	return awaitsCheckpoint || c.assumed > c.pooled+Stride || c.poolHitUnknown()
}
