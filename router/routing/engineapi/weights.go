package engineapi

import (
	"context"
	"errors"
	"math"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// A pull between different weights gives wrong output without any error. Neither the model list nor vLLM's handshake
// tells two revisions at one path apart, so each engine shows its weights by a response to fixed prompts:
//
//   - system_fingerprint is a hash of vLLM's version and settings. It covers --revision as typed, the quantization and
//     the model's configuration. It misses new files at the same path, and a branch that has moved.
//   - The log-probabilities of the next tokens come from the weights themselves. They also vary with the batch and the
//     kernels, so they miss a change that is no larger than that noise.

const (
	sampledTokens = 5 // for each prompt
	// logprobNoise bounds the median difference between two samples of equal weights. For SmolLM2-135M in bfloat16,
	// another batch, attention kernel or precision gave up to 0.04, and its instruction tuning 0.9.
	logprobNoise = 0.1
)

// samplePrompts are several, because the noise at one position moves all of its tokens together. Each is shorter than a
// cache block.
var samplePrompts = []string{
	"The first thing that I noticed was",
	"Thank you for asking. In my",
	"def parse(text):\n    return",
	"The result of 17 times 23 is",
	"She opened the letter, and",
	"To install the package, first",
	"The main cause of the war was",
	"Question: Is it safe? Answer:",
}

// Weights is the evidence of the weights that one process has loaded. It is immutable.
type Weights struct {
	fingerprint string
	logprobs    map[nextToken]float64
}

type nextToken struct {
	prompt int
	text   string
}

// SampleWeights has the engine generate one token for each of a few short prompts.
func (e Engine) SampleWeights(ctx context.Context, model string) (*Weights, error) {
	var response struct {
		Fingerprint string `json:"system_fingerprint"`
		Choices     []struct {
			Index    int `json:"index"`
			Logprobs struct {
				Top []map[string]float64 `json:"top_logprobs"`
			} `json:"logprobs"`
		} `json:"choices"`
	}
	body := map[string]any{"model": model, "prompt": samplePrompts, "max_tokens": 1, "temperature": 0, "logprobs": sampledTokens}
	if err := e.call(ctx, request.CompletionsPath, body, &response); err != nil {
		return nil, err
	}
	w := &Weights{fingerprint: response.Fingerprint, logprobs: map[nextToken]float64{}}
	for _, choice := range response.Choices {
		for _, top := range choice.Logprobs.Top {
			for text, logprob := range top {
				w.logprobs[nextToken{choice.Index, text}] = logprob
			}
		}
	}
	if len(w.logprobs) == 0 {
		return nil, errors.New("the response has no log-probabilities")
	}
	return w, nil
}

// Matches reports whether two processes have the same fingerprint, and agree on most of the log-probabilities.
func (w *Weights) Matches(other *Weights) bool {
	if w.fingerprint != other.fingerprint {
		return false
	}
	agreed := 0
	for token, logprob := range w.logprobs {
		if theirs, listed := other.logprobs[token]; listed && math.Abs(logprob-theirs) <= logprobNoise {
			agreed++
		}
	}
	return 2*agreed > max(len(w.logprobs), len(other.logprobs))
}
