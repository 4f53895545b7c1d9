package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"github.com/kvcluster/kvcluster/router"
)

var errSeveralPrompts = errors.New("the input contains more than one prompt; query one prompt at a time")

// emptyEntry matches a missing number, which would shift all later tokens.
var emptyEntry = regexp.MustCompile(`(^|[\[,;])\s*[,;]\s*["0-9-]`)

// prompt is the content of --tokens or --file as a request body.
type prompt struct {
	body   map[string]any
	hashes bool // the body is for /query_by_hash
	length int  // in tokens or hashes
}

// parsePrompt reads a list of numbers or a JSON request body. The hashes argument
// applies only to a list, because a body names the kind of its numbers.
func parsePrompt(text string, hashes bool) (prompt, error) {
	p := prompt{body: map[string]any{}}
	field := "token_ids"
	if hashes {
		field = "block_hashes"
	}
	if text = strings.TrimSpace(text); text == "" {
		return p, errors.New("the prompt is empty")
	}
	if text[0] == '{' {
		fields, err := parseQueryBody(text)
		if err != nil {
			return p, err
		}
		field = ""
		for name, value := range fields {
			p.body[name] = value
			switch name {
			case "token_ids", "block_hashes", "seq_hashes", "block_hash":
				if field != "" {
					return p, errSeveralPrompts
				}
				field, text = name, string(value)
			}
		}
		if field == "" {
			return p, errors.New("the JSON object has no token_ids, tokens, block_hashes or seq_hashes; tokenize text prompts first")
		}
	}
	p.hashes = field != "token_ids"
	var err error
	p.body[field], p.length, err = parseNumbers(text, p.hashes)
	return p, err
}

// parseQueryBody returns a body's fields in the Dynamo dialect, whose response the CLI prints.
func parseQueryBody(text string) (fields map[string]json.RawMessage, err error) {
	decoder := json.NewDecoder(strings.NewReader(text))
	if err := decoder.Decode(&fields); err != nil {
		return nil, fmt.Errorf("invalid JSON in the prompt: %w", err)
	}
	if rest := strings.TrimSpace(text[decoder.InputOffset():]); strings.ContainsAny(rest, "{[") {
		return nil, errSeveralPrompts
	} else if rest != "" {
		return nil, fmt.Errorf("unexpected text %.40q after the JSON object", rest)
	}
	maps.DeleteFunc(fields, func(_ string, v json.RawMessage) bool { return string(v) == "null" })
	if tokens := fields["tokens"]; tokens != nil && fields["token_ids"] == nil { // an engine's /tokenize response
		fields["token_ids"] = tokens
		for _, name := range []string{"tokens", "count", "max_model_len", "token_strs"} {
			delete(fields, name)
		}
	}
	if fields["model_name"] == nil {
		for _, names := range [][2]string{{"model", "model_name"}, {"modelname", "model_name"}, {"tenant_id", "routing_group"}} {
			if v, ok := fields[names[0]]; ok {
				fields[names[1]] = v
				delete(fields, names[0])
			}
		}
	}
	return fields, nil
}

// parseNumbers converts one list of numbers to a JSON array and counts them.
func parseNumbers(text string, hashes bool) (array json.RawMessage, n int, err error) {
	if _, rest, _ := strings.Cut(text, "]"); strings.Contains(rest, "[") {
		return nil, 0, errSeveralPrompts
	}
	if strings.Count(text, "[") != strings.Count(text, "]") {
		return nil, 0, errors.New("the prompt has unbalanced brackets; check whether the file is truncated")
	}
	if at := emptyEntry.FindStringIndex(text); at != nil {
		return nil, 0, fmt.Errorf("the prompt has an empty entry near byte %d; add the number or remove the separator", at[0]+1)
	}
	array = append(array, '[')
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(",;[]", r) || unicode.IsSpace(r) }) {
		if n++; n > 1 {
			array = append(array, ',')
		}
		digits := word
		if len(word) > 2 && word[0] == '"' && word[len(word)-1] == '"' {
			digits = word[1 : len(word)-1]
		}
		if v, err := strconv.ParseUint(digits, 10, 64); err == nil {
			array = strconv.AppendUint(array, v, 10)
		} else if v, err := strconv.ParseInt(digits, 10, 64); err == nil && hashes {
			array = strconv.AppendInt(array, v, 10)
		} else if v, err := strconv.ParseFloat(digits, 64); err != nil || v != math.Trunc(v) || v < 0 && !hashes {
			return nil, 0, fmt.Errorf("number %d of the prompt, %.40q, is not a whole number", n, word)
		} else if math.Abs(v) >= 1<<53 {
			return nil, 0, fmt.Errorf("number %d of the prompt, %.40q, is too large or was rounded; write it as a 64-bit integer", n, word)
		} else {
			array = strconv.AppendInt(array, int64(v), 10)
		}
		if len(array) > router.MaxQueryBody {
			return nil, 0, fmt.Errorf("the prompt exceeds the request size limit of %d MiB; shorten it", router.MaxQueryBody>>20)
		}
	}
	return append(array, ']'), n, nil
}
