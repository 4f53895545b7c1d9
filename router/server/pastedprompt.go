package server

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
)

// maxPromptFields bounds the memory for an object's fields. No request or response has nearly as many.
const maxPromptFields = 256

var errSeveralPrompts = errors.New("the input contains more than one prompt; query one prompt at a time")

// pastedPrompt is a body for /query or /query_by_hash. It may lack the model.
type pastedPrompt struct {
	Fields map[string]json.RawMessage
	Hashes bool // the body is for /query_by_hash
	// Dropped names the fields that were removed, because a query would misread them or skip them silently.
	Dropped []string
}

// Take removes a field and returns its value, or nil.
func (p pastedPrompt) Take(field string) json.RawMessage {
	value := p.Fields[field]
	delete(p.Fields, field)
	return value
}

func (p *pastedPrompt) drop(fields ...string) {
	for _, field := range fields {
		if p.Take(field) != nil {
			p.Dropped = append(p.Dropped, field)
		}
	}
}

// Set replaces a field, unless the value is empty.
func (p pastedPrompt) Set(field, value string) {
	if value != "" {
		p.Fields[field], _ = json.Marshal(value) // strings always encode
	}
}

// parsePastedPrompt reads a prompt as people paste or save it: a list of numbers or a JSON object. It only rewrites
// the text as a request body in the Dynamo dialect, which is then validated like any query. The hashes argument
// applies only to a list, because an object names the kind of its numbers.
func parsePastedPrompt(text string, hashes bool) (pastedPrompt, error) {
	text = strings.TrimSpace(strings.TrimPrefix(text, "\ufeff"))
	if text == "" {
		return pastedPrompt{}, errors.New("the prompt is empty")
	}
	p := pastedPrompt{Fields: map[string]json.RawMessage{}}
	field := "token_ids"
	if hashes {
		field = "block_hashes"
	}
	var err error
	if text[0] == '{' {
		if p.Fields, err = parseObject(text); err != nil {
			return pastedPrompt{}, err
		}
		if err := p.readEngineTokens(); err != nil {
			return pastedPrompt{}, err
		}
		if err := useDynamoNames(p.Fields); err != nil {
			return pastedPrompt{}, err
		}
		p.drop("tenant_id", "lora_id", "block_size") // only Mooncake's dialect reads them
		if field, err = promptField(p.Fields); err != nil {
			return pastedPrompt{}, err
		}
		text = string(p.Fields[field])
	}
	p.Hashes = field != "token_ids"
	p.Fields[field], err = parseNumbers(text, p.Hashes)
	return p, err
}

// parseObject returns the fields that are not null.
func parseObject(text string) (map[string]json.RawMessage, error) {
	invalid := func(err error) error {
		return fmt.Errorf("invalid JSON in the prompt: %w; check whether it was copied completely", err)
	}
	fields := map[string]json.RawMessage{}
	decoder := json.NewDecoder(strings.NewReader(text))
	if _, err := decoder.Token(); err != nil {
		return nil, invalid(err)
	}
	for decoder.More() {
		key, err := decoder.Token()
		if err != nil {
			return nil, invalid(err)
		}
		var value json.RawMessage
		if err := decoder.Decode(&value); err != nil {
			return nil, invalid(err)
		}
		name, _ := key.(string) // the decoder accepts no other key
		fields[name] = value
		if string(value) == "null" {
			delete(fields, name)
		}
		if len(fields) > maxPromptFields {
			return nil, fmt.Errorf("the JSON object has more than %d fields; check that it is a prompt", maxPromptFields)
		}
	}
	if _, err := decoder.Token(); err != nil {
		return nil, invalid(err)
	}
	switch rest := strings.TrimSpace(text[decoder.InputOffset():]); {
	case strings.ContainsAny(rest, "{["):
		return nil, errSeveralPrompts
	case rest != "":
		return nil, fmt.Errorf("unexpected text %.40q after the JSON object", rest)
	}
	return fields, nil
}

// readEngineTokens sets token_ids from a tokenizer's output, or from a request to an engine.
func (p *pastedPrompt) readEngineTokens() error {
	if p.Fields["token_ids"] != nil {
		return nil
	}
	field := ""
	for _, name := range []string{"tokens", "input_ids", "prompt_token_ids", "prompt"} {
		value := p.Fields[name]
		isText := name == "prompt" && bytes.ContainsRune(value, '"') // even if it has only digits
		if value == nil || isText {
			continue
		}
		if field != "" {
			return errSeveralPrompts
		}
		field = name
	}
	if field == "" {
		return nil
	}
	p.Fields["token_ids"] = p.Take(field)
	for _, name := range []string{"count", "max_model_len", "token_strs", "attention_mask", "token_type_ids"} { // they describe the tokens
		delete(p.Fields, name)
	}
	if field != "tokens" {
		p.drop("top_k") // an engine samples by it
	}
	if p.Fields["lora_path"] != nil && p.Fields["lora_name"] == nil { // SGLang's name for it
		p.Fields["lora_name"] = p.Take("lora_path")
	}
	return nil
}

// useDynamoNames renames the fields of Mooncake's dialect.
func useDynamoNames(fields map[string]json.RawMessage) error {
	if fields["model_name"] != nil {
		return nil
	}
	for _, names := range [][2]string{{"model", "model_name"}, {"modelname", "model_name"}, {"tenant_id", "routing_group"}} {
		from, to := names[0], names[1]
		value, ok := fields[from]
		if !ok {
			continue
		}
		if other := fields[to]; other != nil && string(other) != string(value) {
			return fmt.Errorf("%s is %.40s, but its synonym is %.40s; remove one of them", from, value, other)
		}
		fields[to] = value
		delete(fields, from)
	}
	return nil
}

// promptField returns the name of the one field that has the prompt.
func promptField(fields map[string]json.RawMessage) (found string, err error) {
	for _, name := range []string{"token_ids", "block_hashes", "seq_hashes", "block_hash"} {
		if fields[name] == nil {
			continue
		}
		if found != "" {
			return "", errSeveralPrompts
		}
		found = name
	}
	if found == "" {
		return "", errors.New("the JSON object has no token_ids, tokens, input_ids, block_hashes or seq_hashes, and no prompt of token IDs; tokenize text prompts first")
	}
	return found, nil
}

// parseNumbers converts one list of numbers to a JSON array.
func parseNumbers(text string, hashes bool) (json.RawMessage, error) {
	if _, rest, _ := strings.Cut(text, "]"); strings.Contains(rest, "[") {
		return nil, errSeveralPrompts
	}
	if strings.Count(text, "[") != strings.Count(text, "]") {
		return nil, errors.New("the prompt has unbalanced brackets; check whether it is truncated")
	}
	list := strings.ReplaceAll(text, ";", ",")
	list = strings.TrimLeftFunc(list, func(r rune) bool { return r == '[' || unicode.IsSpace(r) })
	list = strings.TrimRightFunc(list, func(r rune) bool { return r == ']' || r == ',' || unicode.IsSpace(r) })
	array := append(make([]byte, 0, len(list)+2), '[')
	n := 0
	for entry := range strings.SplitSeq(list, ",") {
		if list != "" && strings.TrimSpace(entry) == "" { // it would shift all later tokens
			return nil, fmt.Errorf("the prompt has an empty entry at number %d; add the number or remove the separator", n+1)
		}
		for word := range strings.FieldsSeq(entry) {
			n++
			var err error
			if array, err = appendNumber(array, word, hashes); err != nil {
				return nil, fmt.Errorf("number %d of the prompt, %.40q, %w", n, word, err)
			}
			array = append(array, ',')
		}
	}
	return append(bytes.TrimSuffix(array, []byte(",")), ']'), nil
}

var (
	errNotWhole = errors.New("is not a whole number; remove any text around the numbers or the JSON, and tokenize text prompts first")
	errRounded  = errors.New("is too large or was rounded; write it as a 64-bit integer")
	errNoToken  = fmt.Errorf("is not a token ID from 0 to %d; if the numbers are block hashes, select that option", uint32(math.MaxUint32))
)

// appendNumber appends a token ID, or a hash, which may be signed.
func appendNumber(array []byte, word string, hashes bool) ([]byte, error) {
	if len(word) > 2 && word[0] == '"' && word[len(word)-1] == '"' {
		word = word[1 : len(word)-1]
	}
	if v, err := strconv.ParseUint(word, 10, 64); err == nil && (hashes || v <= math.MaxUint32) {
		return strconv.AppendUint(array, v, 10), nil
	}
	if v, err := strconv.ParseInt(word, 10, 64); err == nil && hashes {
		return strconv.AppendInt(array, v, 10), nil
	}
	v, err := strconv.ParseFloat(word, 64)
	switch {
	case err != nil || v != math.Trunc(v) || math.IsInf(v, 0):
		return nil, errNotWhole
	case !hashes && (v < 0 || v > math.MaxUint32):
		return nil, errNoToken
	case math.Abs(v) >= 1<<53:
		return nil, errRounded
	}
	return strconv.AppendInt(array, int64(v), 10), nil
}
