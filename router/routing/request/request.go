// Package request reads what routing needs from the JSON of an inference request, as each kind of engine would read it
// (dialect.go). It also has the error with which a router refuses a request (error.go). It is pure.
package request

import (
	"encoding/json"
	"errors"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// The paths whose requests have a prompt.
const (
	ChatPath        = "/v1/chat/completions"
	CompletionsPath = "/v1/completions"
	ResponsesPath   = "/v1/responses"
	MessagesPath    = "/v1/messages"
	GeneratePath    = "/generate" // SGLang
)

var promptPaths = []string{ChatPath, CompletionsPath, ResponsesPath, MessagesPath, GeneratePath}

// HasPrompt reports whether requests to path have a prompt.
func HasPrompt(path string) bool { return slices.Contains(promptPaths, path) }

// hasMessages reports whether requests to path have a list of messages.
func hasMessages(path string) bool {
	return path == ChatPath || path == ResponsesPath || path == MessagesPath
}

// Fields holds the top-level fields of a request body. The values stay raw, because the engine validates them.
// They share the body's memory, so any value that outlives routing must be copied.
type Fields map[string]gjson.Result

// maxFields bounds the map that a body can make. Engines define about a hundred fields.
const maxFields = 1024

// Parse reads a JSON object, or null.
func Parse(body []byte) (Fields, error) {
	// json.Valid also limits the nesting depth, which gjson does not.
	if !json.Valid(body) {
		return nil, json.Unmarshal(body, new(struct{})) // for the position of the fault
	}
	root := gjson.Parse(stringOf(body))
	if !root.IsObject() && root.Type != gjson.Null {
		return nil, errors.New("it is another JSON value")
	}
	f := Fields{}
	if root.IsObject() {
		eachItem(root.Raw, func(key, from string) string {
			value, rest := cutValue(from)
			if len(f) <= maxFields {
				f[gjson.Parse(key).Str] = gjson.Parse(value)
			}
			return rest
		})
	}
	if len(f) > maxFields {
		return nil, errors.New("it has more than " + strconv.Itoa(maxFields) + " fields")
	}
	return f, nil
}

// stringOf and bytesOf convert without a copy, so the text must not change afterwards.
func stringOf(text []byte) string { return unsafe.String(unsafe.SliceData(text), len(text)) }
func bytesOf(text string) []byte  { return unsafe.Slice(unsafe.StringData(text), len(text)) }

// Text returns a copy of a string field, or "" if it is absent or has another type.
func (f Fields) Text(name string) string { return strings.Clone(f[name].Str) }

// HasAny reports whether one of the fields is present and not null.
func (f Fields) HasAny(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return f[name].Type != gjson.Null })
}

// urlSigns are the end of a key such as image_url, and the JSON escapes that could hide such a key.
var urlSigns = []string{`url"`, `\u0075`, `\u0072`, `\u006c`, `\u006C`}

// MayNameURL reports whether the messages may have media that an engine would fetch.
func (f Fields) MayNameURL() bool {
	for _, name := range []string{"messages", "input", "previous_input_messages"} {
		if slices.ContainsFunc(urlSigns, func(sign string) bool { return strings.Contains(f[name].Raw, sign) }) {
			return true
		}
	}
	return false
}

// InferPath guesses the API from a request's fields, for a gateway that does not pass the path on.
func (f Fields) InferPath() string {
	switch {
	case f.HasAny("messages") && f.HasAny("system", "stop_sequences", "anthropic_version"):
		return MessagesPath
	case f.HasAny("messages"):
		return ChatPath
	case f.HasAny("prompt"):
		return CompletionsPath
	case f.HasAny("input") && !f.HasAny("encoding_format", "dimensions"):
		return ResponsesPath
	}
	return ""
}

// ErrNoPrompt marks a request without a single prompt, such as a batch or an embedding, and
// one that its engines cannot tokenize.
var ErrNoPrompt = errors.New("no single prompt")

const (
	// maxTokens bounds the prompts that are scored.
	maxTokens = 1 << 20
	// tokenBytes is the memory that a token takes during routing, with its part of the index query.
	tokenBytes = 16
)

// Prompt returns the token IDs of a request that brings its own tokens. For a single prompt of text or messages,
// it returns nil without an error. It returns ErrNoPrompt for any other request, and if reserve refuses the
// tokens' memory.
func (f Fields) Prompt(path string, reserve func(bytes int) bool) ([]uint32, error) {
	switch prompt := f.plainPrompt(path); {
	case isTokenArray(prompt):
		return tokenIDs(prompt.Raw, reserve)
	case hasMessages(path) || prompt.Type == gjson.String:
		return nil, nil
	}
	return nil, ErrNoPrompt
}

// plainPrompt returns a prompt that needs no chat template. It unwraps a batch of one.
func (f Fields) plainPrompt(path string) (prompt gjson.Result) {
	switch {
	case path == CompletionsPath:
		prompt = f["prompt"]
	case (path == ChatPath || path == GeneratePath) && f.HasAny("input_ids"): // SGLang
		prompt = f["input_ids"]
	case path == GeneratePath:
		prompt = f["text"]
	}
	if prompt.IsArray() && !isTokenArray(prompt) && !prompt.Get("1").Exists() {
		return prompt.Get("0")
	}
	return prompt
}

// isTokenArray reports whether a value is an array of token IDs, judging by its first element.
func isTokenArray(value gjson.Result) bool {
	return value.IsArray() && value.Get("0").Type == gjson.Number
}

func tokenIDs(array string, reserve func(bytes int) bool) ([]uint32, error) {
	if n := strings.Count(array, ",") + 1; n > maxTokens || !reserve(n*tokenBytes) {
		return nil, ErrNoPrompt
	}
	tokens, err := wire.ParseTokens(bytesOf(array))
	if err != nil {
		return nil, ErrNoPrompt
	}
	return tokens, nil
}

// OutputTokens returns the request's limit on the output of each sample, or 0. A limit of 0, as in a
// request that only scores its prompt, still takes one pass.
func (f Fields) OutputTokens() int {
	native := ofFirstPrompt(f["sampling_params"]).Get("max_new_tokens")
	for _, limit := range []gjson.Result{f["max_completion_tokens"], f["max_tokens"], f["max_output_tokens"], native} {
		if limit.Type == gjson.Number && limit.Num >= 0 {
			return int(min(max(limit.Num, 1), math.MaxInt32/2))
		}
	}
	return 0
}

// ContextNeeded returns the tokens that a rank's context must hold. The prompt counts as 0 if
// it is unknown, or if the engine may cut it to fit.
func (f Fields) ContextNeeded(tokens []uint32) (prompt, output int) {
	if f.Truncation() < 0 {
		return 0, f.OutputTokens()
	}
	return len(tokens), f.OutputTokens()
}

// Truncation returns the number of tokens to which vLLM cuts the prompt: 0 = no limit, negative = as many as fit
// the context.
func (f Fields) Truncation() int64 {
	if f["truncation"].Str == "auto" { // the Responses API
		return -1
	}
	return f["truncate_prompt_tokens"].Int()
}

// CutsLeft reports whether vLLM may drop the beginning of a prompt of some tokens, or has done so.
func (f Fields) CutsLeft(tokens int) bool {
	return f.Truncation() > 0 && f.Truncation() <= int64(tokens) && f["truncation_side"].Str != "right"
}

// MayCutToFit reports whether some version of vLLM cuts a prompt of some tokens to fit its context, or has done so.
func (f Fields) MayCutToFit(tokens, contextTokens int) bool {
	return f.Truncation() < 0 && contextTokens > 0 && tokens >= contextTokens-max(f.OutputTokens(), 1)
}

// FittedTo returns the request with an explicit length to cut to, in place of "as many as fit". If fills is set,
// the engine keeps only one token of its context for the output. Otherwise the engine keeps the request's output
// limit. A request without a limit is returned unchanged, because the default depends on the route.
func (f Fields) FittedTo(contextTokens int, fills bool) Fields {
	output := f.OutputTokens()
	if fills {
		output = 1
	}
	if output == 0 || output >= contextTokens {
		return f
	}
	f = maps.Clone(f)
	delete(f, "truncation")
	f["truncate_prompt_tokens"] = gjson.Parse(strconv.Itoa(contextTokens - output))
	return f
}

// Added counts the special tokens that a tokenizer has put before and after a text.
type Added struct{ Before, After int }

// AddsSpecialTokens reports whether the tokenizer may add tokens to the request's text.
func (f Fields) AddsSpecialTokens(path string) bool {
	if f.HasAny("add_special_tokens") {
		return f["add_special_tokens"].Bool()
	}
	return path == CompletionsPath
}

// Truncate cuts a prompt as vLLM does, which spares the added special tokens.
//
// It returns ErrNoPrompt in the cases where versions of vLLM keep different tokens: if a prompt is cut on the left
// to fit the context (see FittedTo), and if the request names the side and the prompt begins with added tokens.
func (f Fields) Truncate(tokens []uint32, added Added, contextTokens int) ([]uint32, error) {
	keep := f.Truncation()
	if keep < 0 {
		keep = int64(contextTokens - f.OutputTokens() - 1)
	}
	special := int64(added.Before + added.After)
	switch {
	case keep <= 0 || keep >= int64(len(tokens)):
		return tokens, nil
	case f["truncation_side"].Str == "right":
		return tokens[:keep], nil
	case f.Truncation() < 0, keep <= special, added.Before > 0 && f.HasAny("truncation_side"):
		return nil, ErrNoPrompt
	}
	return slices.Delete(tokens, added.Before, added.Before+len(tokens)-int(keep)), nil
}

// LoraPath returns the adapter that SGLang reads from the field lora_path.
func (f Fields) LoraPath(path string) string {
	if path == MessagesPath || path == ResponsesPath {
		return ""
	}
	return strings.Clone(ofFirstPrompt(f["lora_path"]).Str)
}

// Classify returns the API that a path belongs to, or the ID of the stored response that the path addresses. It
// ignores any prefix of the path, which a gateway may rewrite after routing.
func Classify(path string) (api, responseID string) {
	for _, api := range promptPaths {
		if strings.HasSuffix(path, api) {
			return api, ""
		}
	}
	_, rest, _ := strings.Cut(path, ResponsesPath+"/")
	responseID, _, _ = strings.Cut(rest, "/")
	return "", responseID
}

var responseIDSyntax = regexp.MustCompile(`^\w[\w.:-]{0,127}$`)

// ValidResponseID reports whether an ID is one plain path segment, which cannot lead to
// another route of an engine.
func ValidResponseID(id string) bool { return responseIDSyntax.MatchString(id) }
