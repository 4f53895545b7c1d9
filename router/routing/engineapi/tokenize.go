package engineapi

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

var (
	// ErrTooManyTokens is wrapped when the token IDs exceed maxTokenText or the memory that Reserve grants.
	ErrTooManyTokens = errors.New("too many token IDs")
	errNoTokens      = errors.New("no token IDs in the response")
)

const (
	// maxTokenText fits about a million token IDs.
	maxTokenText = 7 << 20
	// memoryPerByte covers the text of token IDs, their values, and a query made of them.
	memoryPerByte = 4
)

// Tokens is a tokenized prompt.
type Tokens struct {
	IDs   []uint32
	Media []client.Media // nil unless the response identifies the prompt's media
}

// Tokenize posts the concatenated parts to /tokenize. It returns at least one token.
func (e Engine) Tokenize(ctx context.Context, parts []string) (Tokens, error) {
	return e.tokens(ctx, "/tokenize", parts, `"tokens"`)
}

// Render posts an inference request to the render route of its path, which vLLM serves with
// --enable-scale-out. It returns at least one token.
func (e Engine) Render(ctx context.Context, path string, parts []string) (Tokens, error) {
	tokens, err := e.tokens(ctx, path+"/render", parts, `"token_ids"`)
	needsRender := path == request.ResponsesPath || path == request.MessagesPath // /tokenize can stand in for the others
	if StatusOf(err) == http.StatusForbidden && e.RenderRefused != nil && needsRender {
		e.RenderRefused(path, e.URL)
	}
	return tokens, err
}

func (e Engine) tokens(ctx context.Context, path string, parts []string, key string) (tokens Tokens, err error) {
	err = e.exchange(ctx, path, parts, func(response io.Reader) error {
		tokens, err = readTokens(bounded.NewReader(response, maxResponse), key, e.Reserve)
		return err
	})
	return tokens, err
}

// readers are buffers that hold the text of about 20,000 token IDs, which can then be parsed in place.
var readers = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, 128<<10) }}

// readTokens returns the first array under a quoted key. It stops reading soon after the array, because a render
// response continues with image tensors that are many times the size of the request.
func readTokens(response io.Reader, key string, reserve func(int) bool) (Tokens, error) {
	r := readers.Get().(*bufio.Reader)
	defer readers.Put(r)
	defer r.Reset(nil)
	r.Reset(response)
	for {
		segment, err := readThroughBracket(r, reserve)
		if err != nil {
			return Tokens{}, err
		}
		open := lastOpening(segment)
		name, isMember := bytes.CutSuffix(bytes.TrimSpace(segment[:max(open, 0)]), []byte(":"))
		if !isMember || !bytes.HasSuffix(bytes.TrimSpace(name), []byte(key)) {
			continue
		}
		tokens, err := wire.ParseTokens(segment[open:])
		if err != nil || len(tokens) == 0 {
			return Tokens{}, errNoTokens
		}
		rest, _ := io.ReadAll(io.LimitReader(r, 64<<10)) // reaching the end keeps the connection reusable
		return Tokens{tokens, readMedia(rest, len(tokens))}, nil
	}
}

// lastOpening returns the index of the last opening bracket, or -1. It searches forwards, because bytes.LastIndexByte
// would pass over the token IDs one byte at a time.
func lastOpening(text []byte) int {
	for last := -1; ; {
		next := bytes.IndexByte(text[last+1:], '[')
		if next < 0 {
			return last
		}
		last += 1 + next
	}
}

// readMedia reads the media items that follow the tokens of a render response. The text in rest may be cut off.
// The result is nil unless every item has an identifier, and a range of tokens that overlaps no other.
func readMedia(rest []byte, tokens int) (media []client.Media) {
	object := "{" + string(rest)
	var hashes map[string][]string
	var places map[string][]client.Media
	decode := func(path string, into any) bool {
		return json.Unmarshal([]byte(gjson.Get(object, path).Raw), into) == nil
	}
	if !decode("features.mm_hashes", &hashes) || !decode("features.mm_placeholders", &places) {
		return nil
	}
	for modality, items := range places {
		if len(hashes[modality]) != len(items) {
			return nil
		}
		for i, item := range items {
			item.Identifier = hashes[modality][i]
			media = append(media, item)
		}
	}
	slices.SortFunc(media, func(a, b client.Media) int { return cmp.Compare(a.Offset, b.Offset) })
	end := 0
	for _, m := range media {
		fits := m.Offset >= end && m.Length >= 1 && m.Length <= tokens-m.Offset
		if m.Identifier == "" || !fits {
			return nil
		}
		end = m.Offset + m.Length
	}
	return media
}

// readThroughBracket reads up to and including the next closing bracket. The text is valid only until the next
// read.
func readThroughBracket(r *bufio.Reader, reserve func(int) bool) (segment []byte, err error) {
	for {
		part, err := r.ReadSlice(']')
		if len(segment)+len(part) > maxTokenText || reserve != nil && !reserve(memoryPerByte*len(part)) {
			return nil, ErrTooManyTokens
		}
		if err == nil && segment == nil {
			return part, nil
		}
		segment = append(segment, part...)
		if errors.Is(err, io.EOF) {
			return nil, errNoTokens
		} else if !errors.Is(err, bufio.ErrBufferFull) {
			return segment, err
		}
	}
}

// RendersAsAuto reports whether a tool choice leaves vLLM's prompt the same as the choice "auto". If so, /tokenize
// gives the right tokens although it ignores the choice. The check uses the engine's route for counting tokens,
// which does apply the choice.
func (e Engine) RendersAsAuto(ctx context.Context, model string, choice request.ToolChoice) (bool, error) {
	auto, err := e.countTokens(ctx, model, &request.AutoToolChoice)
	if StatusOf(err) == http.StatusBadRequest { // the engine lacks --enable-auto-tool-choice
		var tokens Tokens
		tokens, err = e.Tokenize(ctx, []string{`{"model":`, string(gjson.AppendJSONString(nil, model)), ",", chatWithTools, "}"})
		auto = len(tokens.IDs)
	}
	if err != nil {
		return false, err
	}
	chosen, err := e.countTokens(ctx, model, &choice)
	return err == nil && chosen == auto, err
}

// ExcludesUnusedTools reports whether vLLM leaves the tools out of a prompt with tool_choice
// "none" (--exclude-tools-when-tool-choice-none).
func (e Engine) ExcludesUnusedTools(ctx context.Context, model string) (bool, error) {
	plain, err := e.countTokens(ctx, model, nil)
	if err != nil {
		return false, err
	}
	unused, err := e.countTokens(ctx, model, &request.ToolChoice{Type: "none"})
	return err == nil && unused == plain, err
}

// IgnoresResponseFormat reports whether vLLM's chat template leaves a response format out of the prompt, as most do.
// Every release of /tokenize passes the format on if it is an option of the template.
func (e Engine) IgnoresResponseFormat(ctx context.Context, model string) (bool, error) {
	const format = `,"chat_template_kwargs":{"response_format":{"type":"json_schema","json_schema":{"name":"a","schema":{"type":"object"}}}}`
	tokenize := func(options string) (Tokens, error) {
		name := string(gjson.AppendJSONString(nil, model))
		return e.Tokenize(ctx, []string{`{"model":`, name, `,"messages":[{"role":"user","content":"a"}]`, options, "}"})
	}
	plain, err := tokenize("")
	if err != nil {
		return false, err
	}
	formatted, err := tokenize(format)
	return err == nil && slices.Equal(plain.IDs, formatted.IDs), err
}

// chatWithTools is the chat of countTokens, as members of a request to /tokenize.
const chatWithTools = `"messages":[{"role":"user","content":"a"}],"tools":[` +
	`{"type":"function","function":{"name":"a","parameters":{"type":"object"}}},` +
	`{"type":"function","function":{"name":"b","parameters":{"type":"object"}}}]`

// countTokens returns the length of a short test chat. The chat has no tools if choice is nil. Otherwise it has
// two, because a model's template may print only the chosen tool.
func (e Engine) countTokens(ctx context.Context, model string, choice *request.ToolChoice) (int, error) {
	type object = map[string]any
	body := object{"model": model, "messages": []object{{"role": "user", "content": "a"}}}
	if choice != nil {
		schema := object{"type": "object"}
		body["tools"] = []object{{"name": "a", "input_schema": schema}, {"name": "b", "input_schema": schema}}
		named := *choice
		if named.Type == "tool" {
			named.Name = "a"
		}
		body["tool_choice"] = named
	}
	var count struct {
		Tokens int `json:"input_tokens"`
	}
	err := e.call(ctx, "/v1/messages/count_tokens", body, &count)
	return count.Tokens, err
}

// IsFromRelease reports whether a vLLM has at least the version 0.minor.
func (e Engine) IsFromRelease(ctx context.Context, minor int) (bool, error) {
	var response struct {
		Version string `json:"version"`
	}
	if err := e.call(ctx, "/version", nil, &response); err != nil {
		return false, err
	}
	var ownMajor, ownMinor int
	if _, err := fmt.Sscanf(response.Version, "%d.%d", &ownMajor, &ownMinor); err != nil {
		return false, fmt.Errorf("%s reports the version %.40q: expected MAJOR.MINOR", e.URL, response.Version)
	}
	return ownMajor > 0 || ownMinor >= minor, nil
}
