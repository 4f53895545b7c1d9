package request

import (
	"fmt"
	"slices"
)

// Dialect is a set of traits: the ways in which engines such as vLLM and SGLang differ for a router. Callers test
// an engine's traits, never its kind.
type Dialect uint32

// The traits.
const (
	ColonAdapters          Dialect = 1 << iota // MODEL:ADAPTER and lora_path select an adapter
	ScoresMedia                                // a prompt with media is cached in the namespace that queries name
	Truncates                                  // the engine applies truncate_prompt_tokens
	TemplateOptions                            // a chat request may bring its own template and tokenizer options
	RenamesReasoning                           // the chat route reads reasoning_content, but /tokenize does not
	TokenizeOmitsOptions                       // /tokenize ignores tool_choice and parallel_tool_calls, and in older versions further options
	StartsAfterPrefill                         // the event message_start follows the prefill
	SlowHealth                                 // /health waits for a generated token, and passes while generation is paused
	FailsWithoutGeneration                     // a server that does not generate responds to a completion with 500
	EventsMayOmitAdapters                      // the events may name no adapter, as in SGLang before 1.0
	HoldsAfterClear                            // it clears its cache when it releases its memory, and then passes probes but holds every generation
	ReportsRole                                // /server_info states the adapter slots, and whether the engine runs only prefill or only decode
	PromptLogprobs                             // prompt_logprobs and echo make the engine compute the whole prompt
	AdapterMetric                              // /metrics names the adapters that were used, and the number of adapter slots
	MaySleep                                   // /health passes during sleep, and the loss of the cache is published only with the next step
	EventsOmitSalts                            // the events show a salted prompt as a plain one
	ReportsLoads                               // /v1/loads counts each rank's requests; otherwise /metrics may
	AnyPriorityMayLead                         // a request with any value in the field "priority" may go before those without one
	MayPull                                    // /metrics shows whether the engine can pull a prefix from a peer that the request names
)

// The dialects. An unknown engine is read as vLLM, but may still refuse after message_start, and order
// priorities in another way.
const (
	UnknownDialect = ScoresMedia | Truncates | TemplateOptions | RenamesReasoning | TokenizeOmitsOptions | PromptLogprobs | AdapterMetric | AnyPriorityMayLead
	VLLM           = UnknownDialect&^AnyPriorityMayLead | StartsAfterPrefill | MaySleep | MayPull
	SGLang         = ColonAdapters | SlowHealth | FailsWithoutGeneration | EventsMayOmitAdapters | HoldsAfterClear | ReportsRole | AnyPriorityMayLead | ReportsLoads
)

// DialectOf returns the dialect for the field owned_by of an engine's model list.
func DialectOf(owner string) Dialect {
	switch owner {
	case "vllm":
		return VLLM
	case "sglang":
		return SGLang
	case "tensorrt_llm":
		return UnknownDialect | EventsOmitSalts
	}
	return UnknownDialect
}

// DialectOfSGLang returns the dialect of a version of SGLang. An unknown version counts as the oldest.
func DialectOfSGLang(version string) Dialect {
	release := make([]int, 3)
	_, _ = fmt.Sscanf(version, "%d.%d.%d", &release[0], &release[1], &release[2]) // a missing number is 0
	switch {
	case release[0] >= 1:
		return SGLang &^ EventsMayOmitAdapters
	case slices.Compare(release, []int{0, 5, 18}) < 0:
		return SGLang | EventsOmitSalts
	}
	return SGLang
}

// Has reports whether d has all the traits.
func (d Dialect) Has(traits Dialect) bool { return d&traits == traits }

// ChatFields returns the fields of a chat request that affect its tokens.
func (d Dialect) ChatFields() []string {
	if d.Has(TemplateOptions) {
		return []string{
			"messages", "tools", "tool_choice", "documents", "response_format", "reasoning_effort", "chat_template", "chat_template_kwargs",
			"add_generation_prompt", "continue_final_message", "add_special_tokens", "mm_processor_kwargs", "media_io_kwargs",
			"parallel_tool_calls",
		}
	}
	return []string{
		"messages", "tools", "tool_choice", "response_format", "reasoning_effort", "chat_template_kwargs",
		"continue_final_message", "thinking", "reasoning", "task", "parallel_tool_calls",
	}
}
