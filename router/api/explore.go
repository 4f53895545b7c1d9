package api

import "encoding/json"

// ExploreRequest is the body of POST /explore. Its fields override those of a request body in Prompt.
type ExploreRequest struct {
	// Prompt is a list of numbers, a /query or /query_by_hash body, a tokenizer's output, or an engine's
	// request with token IDs.
	Prompt string `json:"prompt"`
	Hashes bool   `json:"hashes,omitempty"` // a list has local block hashes instead of token IDs
	// Without a model here or in Prompt, the node takes the one that matches best.
	Model string `json:"model_name,omitempty"`
	Group string `json:"routing_group,omitempty"`
	Lora  string `json:"lora_name,omitempty"`
	Salt  string `json:"cache_salt,omitempty"`
	// Explain asks for the explanation of one rank. Instance and Rank default to the best match, and do not limit
	// the scores.
	Explain  bool    `json:"explain,omitempty"`
	Instance ID      `json:"instance_id,omitempty"`
	Rank     *uint32 `json:"dp_rank,omitempty"`
}

// Exploration is the response of POST /explore.
type Exploration struct {
	Model string `json:"model_name"`
	Group string `json:"routing_group"`
	// Searched is the number of index groups from which the node chose this one; 0 if the request named the model.
	Searched int `json:"searched_groups,omitempty"`
	// Tokens is the length of the prompt. A hash counts as a block of tokens.
	Tokens int `json:"tokens"`
	// Ignored has the quoted names of the first fields in Prompt that a query does not have.
	Ignored []string `json:"ignored_fields,omitempty"`
	// Notes says what else has shaped the response, such as a top_k in Prompt. They may contain user-supplied names.
	Notes []string `json:"notes,omitempty"`
	// Scores is the response of /query, which decodes into the type Scores.
	Scores json.RawMessage `json:"scores"`

	// Explanation and ExplanationText are the two forms of /explain. They are absent if no worker is named and
	// none matches, or if Unexplained is set.
	Explanation     *Explanation `json:"explanation,omitempty"`
	ExplanationText string       `json:"explanation_text,omitempty"`
	Unexplained     *Unexplained `json:"unexplained,omitempty"`
}

// Unexplained is the error with which /explain would have responded.
type Unexplained struct {
	Status int    `json:"status"`
	Text   string `json:"error"`
}
