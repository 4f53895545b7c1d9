package server

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

const plainPrompt = `{"token_ids":[1,20]}`

// pastedInputs maps a text to its body, or to a part of its error.
var pastedInputs = map[string]string{
	"\ufeff[1, 20]\r\n": plainPrompt,
	"[[1.0, 2e1]]":      plainPrompt,
	`"01";"20"`:         plainPrompt,
	"1,\n20,\n":         plainPrompt,
	"[1,20,\u00a0]":     plainPrompt,
	"[]":                `{"token_ids":[]}`,
	"4294967295":        `{"token_ids":[4294967295]}`,

	`{"count":2,"max_model_len":9,"tokens":[1,20],"token_strs":null}`: plainPrompt,
	`{"token_ids":[1.0,20],"lora_name":"a","lora_name":null}`:         plainPrompt,
	`{"model":"x","tenant_id":"g","cache_salt":"s","token_ids":[1]}`:  `{"cache_salt":"s","model_name":"x","routing_group":"g","token_ids":[1]}`,
	`{"token_ids":[1],"multimodal":[{"offset":0}]}`:                   `{"multimodal":[{"offset":0}],"token_ids":[1]}`,
	`{"block_hashes":[18446744073709551615,-1]}`:                      `{"block_hashes":[18446744073709551615,-1]}`,
	`{"model":"x","modelname":"y","token_ids":[1]}`:                   `modelname is "y", but its synonym is "x"`,

	`{"input_ids":[[1,20]],"attention_mask":[[1,1]]}`: plainPrompt,
	`{"prompt":[1,20],"top_k":-1}`:                    plainPrompt,
	`{"prompt":"hi","prompt_token_ids":[1,20]}`:       `"token_ids":[1,20]`,
	`{"input_ids":[1],"lora_path":"a"}`:               `{"lora_name":"a","token_ids":[1]}`,
	`{"prompt":"123"}`:                                "tokenize text prompts first",
	`{"prompt":["1","20"]}`:                           "tokenize text prompts first",
	`{"prompt":[[1],[20]]}`:                           "more than one prompt",
	`{"prompt":[1],"input_ids":[20]}`:                 "more than one prompt",

	`{"block_hashes":[1.8e19]}`:          "was rounded",
	`{"token_ids":[1],"seq_hashes":[1]}`: "more than one prompt",
	"[[1],[2]]":                          "more than one prompt",
	"[1]\n[2]":                           "more than one prompt",
	plainPrompt + "\n" + plainPrompt:     "more than one prompt",
	plainPrompt + "}":                    "unexpected text",
	" \n":                                "is empty",
	"1,,2":                               "empty entry at number 2",
	"[ ,2]":                              "empty entry at number 1",
	`"12,345"`:                           "not a whole number",
	"```json\n" + plainPrompt:            "remove any text around",
	"1.5":                                "not a whole number",
	"NaN":                                "not a whole number",
	"1 -1":                               `number 2 of the prompt, "-1", is not a token ID`,
	"99999999999":                        "is not a token ID",
	"[1, 2":                              "truncated",
	"{":                                  "invalid JSON",
	`{"token_ids":[1],}`:                 "invalid JSON",
	`{"token_ids":[1]]`:                  "invalid JSON",
	`{"prompt":"hello"}`:                 "no token_ids",
}

func TestParsePastedPrompt(t *testing.T) {
	for text, want := range pastedInputs {
		p, err := parsePastedPrompt(text, false)
		got, _ := json.Marshal(p.Fields)
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestFieldsAreBounded(t *testing.T) {
	text := "{"
	for i := range maxPromptFields {
		text += fmt.Sprintf(`"%d":0,`, i)
	}
	if _, err := parsePastedPrompt(text+`"token_ids":[1]}`, false); err == nil || !strings.Contains(err.Error(), "more than 256 fields") {
		t.Errorf("got %v", err)
	}
}

// An accepted object is valid JSON, and the body of any accepted text means the same when it is pasted again.
func FuzzParsePastedPrompt(f *testing.F) {
	for text := range pastedInputs {
		f.Add(text, false)
	}
	f.Add("-1 18446744073709551615", true)
	f.Fuzz(func(t *testing.T, text string, hashes bool) {
		p, err := parsePastedPrompt(text, hashes)
		if err != nil {
			return
		}
		if object := strings.TrimSpace(text); object[0] == '{' && !json.Valid([]byte(object)) {
			t.Errorf("accepted the invalid JSON %q", text)
		}
		body, err := json.Marshal(p.Fields)
		if err != nil {
			t.Fatal(err)
		}
		again, err := parsePastedPrompt(string(body), !hashes)
		second, _ := json.Marshal(again.Fields)
		if err != nil || string(second) != string(body) || again.Hashes != p.Hashes {
			t.Errorf("%s became %s: %v", body, second, err)
		}
	})
}
