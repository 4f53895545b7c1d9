package request

import (
	"math"

	"github.com/tidwall/gjson"
)

// maxSamples bounds each factor of Work.Samples, so that their product cannot overflow.
const maxSamples = 1 << 15

// Work is what a request's fields make an engine do, beyond one generation from the longest cached
// prefix. The booking, the prediction and the hit rates all read it. The zero value is a plain request.
//
//	field                                   vLLM 0.36                 SGLang 1.0
//	n                                       n samples, or beams       n samples
//	sampling_params.n, .beam_width          -                         the same, in /generate
//	a list of prompts                       n samples of each         the same
//	best_of                                 ignored                   ignored
//	prompt_logprobs                         reads no cache            ignored
//	echo in a chat                          reads no cache            ignored
//	echo with logprobs                      reads no cache            the same, unless logprobs is 0
//	return_logprob with logprob_start_len   -                         reads the cache up to there
type Work struct {
	Samples int // the sequences that the request generates; 0 = one
	Batch   int // the request's prompts, among which the sequences are divided; 0 = one

	promptLogprobs bool // for the trait PromptLogprobs
	limited        bool
	readable       int // the most tokens that may come from the cache, if limited is set
	usagePerSample bool
}

// Work reads the fields that multiply an engine's work or bypass its cache.
func (f Fields) Work(path string) (w Work) {
	samples := f["n"].Int()
	switch path {
	case ChatPath:
		w.promptLogprobs = f.HasAny("prompt_logprobs") || f["echo"].Bool()
	case CompletionsPath:
		w.promptLogprobs = f.HasAny("prompt_logprobs") || f["echo"].Bool() && f.HasAny("logprobs")
		w.limited = f["echo"].Bool() && f["logprobs"].Int() != 0
	case GeneratePath:
		params := ofFirstPrompt(f["sampling_params"])
		samples = max(params.Get("n").Int(), params.Get("beam_width").Int())
		start := ofFirstPrompt(f["logprob_start_len"])
		w.limited = ofFirstPrompt(f["return_logprob"]).Bool() && start.Type == gjson.Number && start.Num >= 0
		w.readable = int(min(max(start.Num, 0), math.MaxInt32))
		w.usagePerSample = true
	default:
		return w
	}
	w.Batch = min(f.prompts(path), maxSamples)
	w.Samples = w.Batch * int(min(max(samples, 1), maxSamples))
	return w
}

// ofFirstPrompt reads a field that SGLang takes once, or for each prompt of a batch.
func ofFirstPrompt(value gjson.Result) gjson.Result {
	if value.IsArray() {
		return value.Get("0")
	}
	return value
}

// prompts returns the size of a batch, or 1.
func (f Fields) prompts(path string) (n int) {
	if batch := f.plainPrompt(path); batch.IsArray() && !isTokenArray(batch) {
		eachItem(batch.Raw, func(_, from string) string {
			n++
			_, rest := cutValue(from)
			return rest
		})
	}
	return max(n, 1)
}

// Readable returns the most tokens that an engine with these traits takes from its cache.
func (w Work) Readable(d Dialect) int {
	switch {
	case w.promptLogprobs && d.Has(PromptLogprobs):
		return 0
	case w.limited:
		return w.readable
	}
	return math.MaxInt
}

// ReportsItsHit reports whether the cached tokens in the response are the hit that the request found on arrival.
// That fails with several sequences: later samples hit what the first has computed, and vLLM counts only one
// prompt of a batch.
func (w Work) ReportsItsHit() bool { return w.Samples <= 1 }

// Output returns the output tokens of all samples together, given the count in the response's usage.
func (w Work) Output(counted int) int {
	if w.usagePerSample {
		return counted * w.Samples
	}
	return counted
}
