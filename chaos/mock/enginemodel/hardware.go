package enginemodel

import (
	"fmt"
	"math"
)

// Hardware gives the duration of one forward pass, in seconds:
//
//	Pass + Token × tokens computed + Context × tokens that the decoding requests read
//
// A prefilled token at position p counts as 1 + p/Attention tokens.
type Hardware struct {
	Pass, Token, Context float64
	Attention            float64 // 0 = every position costs the same
	BatchTokens          int     // tokens that one pass computes at most
	Slots                int     // requests that run at once
	KVTokens             int     // size of the KV cache, which the Host enforces
	Drafts               int     // speculative decoding: further tokens that a pass verifies and accepts for each request
	Noise                float64 // standard deviation of the logarithm of a batch's duration
	AdapterSlots         int     // LoRA adapters that it keeps loaded; 0 = any number
	AdapterLoad          float64 // seconds that loading an adapter adds to a pass
	PoolLoad             float64 // seconds that a token takes to arrive from a pool, beside the passes; see PoolHost
}

// Dense estimates a dense model of 32 billion parameters on two H100 GPUs. Its tokens have 256 KB,
// and arrive from a pool at 25 GB/s.
func Dense() Hardware {
	return Hardware{Pass: 0.012, Token: 55e-6, Context: 0.047e-6, Attention: 30_000, BatchTokens: 8192, Slots: 256, KVTokens: 400_000, PoolLoad: 10e-6}
}

// Sparse estimates a mixture-of-experts model with a small KV cache per token.
func Sparse() Hardware {
	return Hardware{Pass: 0.008, Token: 30e-6, Context: 0.015e-6, Attention: 100_000, BatchTokens: 8192, Slots: 256, KVTokens: 1_500_000, PoolLoad: 3.2e-6}
}

// Slower multiplies the times by a factor, and divides the memory by it.
func (h Hardware) Slower(factor float64) Hardware {
	h.Pass, h.Token, h.Context = h.Pass*factor, h.Token*factor, h.Context*factor
	h.AdapterLoad *= factor
	h.PoolLoad *= factor
	h.KVTokens = int(float64(h.KVTokens) / factor)
	return h
}

// Prefill returns the seconds that computing the prompt positions from..to-1 adds to passes.
func (h Hardware) Prefill(from, to int) float64 {
	seconds := h.Token * float64(to-from)
	if h.Attention > 0 {
		seconds *= 1 + float64(from+to)/2/h.Attention
	}
	return seconds
}

// Decode returns the seconds of a pass that only decodes, for requests that read context tokens in all.
func (h Hardware) Decode(requests, context int) float64 {
	return h.Pass + h.Token*float64(requests*(1+h.Drafts)) + h.Context*float64(context)
}

// Validate returns an error for constants with which an engine cannot run.
func (h Hardware) Validate() error {
	for _, x := range []float64{h.Pass, h.Token, h.Context, h.Attention, h.AdapterLoad, h.PoolLoad, h.Noise, float64(h.Drafts), float64(h.AdapterSlots)} {
		if !(x >= 0) || math.IsInf(x, 0) {
			return fmt.Errorf("invalid hardware %+v: times, Noise, Drafts and AdapterSlots must be finite and not negative", h)
		}
	}
	if min(h.BatchTokens, h.Slots, h.KVTokens) < 1 {
		return fmt.Errorf("invalid hardware %+v: BatchTokens, Slots and KVTokens must be at least 1", h)
	}
	return nil
}
