package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
)

// For a partial response, the output lists the first missing parts with their reasons and counts the others.
func TestPartialNamesWhatIsMissing(t *testing.T) {
	lacks := func(n int, more ...string) (out []string) {
		for i := range n {
			out = append(out, fmt.Sprintf("instance %d rank 0: taken over", i))
		}
		return append(out, more...)
	}
	for _, c := range []struct {
		missing []string
		named   int
		last    string
	}{
		{lacks(1), 1, "instance 0 rank 0: taken over"},
		{lacks(5), 5, "instance 4 rank 0: taken over"},
		{lacks(7), 5, "and 2 more"},
		{lacks(16, "and 9 more"), 5, "and 20 more"},
	} {
		var b strings.Builder
		if err := printScores(&b, api.Scores{Partial: true, Missing: c.missing}, 16); err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(strings.TrimSpace(b.String()), "\n")
		if !strings.HasPrefix(lines[0], "PARTIAL") || strings.Count(b.String(), ": taken over") != c.named || strings.TrimSpace(lines[len(lines)-2]) != c.last {
			t.Errorf("%d missing, want %d named and %q at the end:\n%s", len(c.missing), c.named, c.last, &b)
		}
	}
}

// The command and the request of the dashboard's explorer give the same scores and messages.
// deploy/browser compares the command with the page itself.
func TestQueryAgreesWithTheExplorer(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	t.Setenv("KVCLUSTER_SERVER", url)
	beside(t, "mock", "--workers", "1", "--requests", "2", "--stay", "--quiet", "--model", "m", "--register", url)
	block := strings.Repeat("0,", 15) + "0" // every prompt of the mock begins so
	awaitTrue(t, func() string {
		if _, out, errs := kvcluster(t, "query", "-t", block); !strings.Contains(out, "WORKER") {
			return "no score: " + out + errs
		}
		return ""
	})
	explorer, err := client.NewWithOptions(url, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer explorer.Close()

	const held, none = `"gpu":16`, `"instances":{}`
	image := `"multimodal":[{"identifier":"cat","offset":1,"length":4}]`
	for _, c := range []struct {
		text string
		code int
		want string
	}{
		{block, exitOK, held},
		{"\ufeff[[" + block + ".0]]\r\n", exitOK, held},
		{`{"count":16,"max_model_len":99,"tokens":[` + block + `],"token_strs":null}`, exitOK, held},
		{`{"model":"m","tenant_id":"default","token_ids":[` + block + `]}`, exitOK, held},
		{`{"model_name":"m","token_ids":[` + block + `],` + image + `}`, exitOK, none},
		{`{"input_ids":[` + block + `]}`, exitOK, held},
		{`{"model":"m","prompt":[` + block + `],"top_k":-1}`, exitOK, held},
		{`{"block_hashes":[18446744073709551615,-1]}`, exitOK, none},
		{"[]", exitOK, none},
		{"\n", exitUsage, "the prompt is empty"},
		{"{", exitUsage, "invalid JSON"},
		{"1,two", exitUsage, `"two"`},
		{"1,,2", exitUsage, "empty entry"},
		{"99999999999", exitUsage, "not a token ID"},
		{`{"model_name":"other","token_ids":[1]}`, exitNotFound, "registered models: m"},
	} {
		var found api.Exploration
		err := explorer.Post(t.Context(), "/explore", api.ExploreRequest{Prompt: c.text, Explain: true}, &found)
		code, got, errs := kvcluster(t, "query", "--json", "-f", inputFile(t, c.text))
		shown := string(found.Scores)
		if err != nil {
			shown, got = err.Error(), errs
		}
		if code != c.code || !strings.Contains(shown, c.want) || !strings.HasSuffix(got, shown+"\n") {
			t.Errorf("%q: exit code %d and %q, the explorer has %q; want %d and %q", c.text, code, got, shown, c.code, c.want)
		}
	}

	for name, text := range map[string]string{
		"UTF-16":                 "\xff\xfe" + strings.Repeat("0\x00 \x00", 16),
		"a model that -m names":  `{"model_name":"other","token_ids":[` + block + `]}`,
		"indented beyond a body": "[" + strings.Repeat(" ", server.MaxQueryBody) + block + "]",
	} {
		if out := ok(t, "query", "--json", "-m", "m", "-f", inputFile(t, text)); !strings.Contains(out, held) {
			t.Errorf("%s: %s", name, out)
		}
	}
	if _, out, errs := kvcluster(t, "query", "-t", block, "--explain"); !strings.HasPrefix(out, "worker 1 rank 0, model m") || !strings.Contains(errs, "showing model m") {
		t.Errorf("the best match: %s%s", out, errs)
	}
	ok(t, "register", "--model", "a-first", "--block-size", "16", "2", "ipc://"+t.TempDir()+"/none")
	code, out, errs := kvcluster(t, "query", "-t", block, "--explain", "-i", "typo")
	if code != exitNotFound || !strings.Contains(out, "WORKER") || !strings.Contains(errs, "showing model m") || !strings.Contains(errs, `worker "typo" not found`) {
		t.Errorf("a mistyped worker: exit code %d: %s%s", code, out, errs)
	}
	if _, out, errs := kvcluster(t, "query", "-t", block, "--explain", "-i", "2"); !strings.HasPrefix(out, "worker 2 rank 0") || !strings.Contains(errs, "note: the best match is worker 1") {
		t.Errorf("a worker of another model: %s%s", out, errs)
	}
}

func TestQueryReadsSavedPrompts(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	if code, _, errs := kvcluster(t, "register", "--server", url, "--model", "m", "--block-size", "16", "1", "ipc://"+t.TempDir()+"/none"); code != 0 {
		t.Fatal(errs)
	}
	for name, c := range map[string]struct{ text, tokens, warning string }{
		"a million lines of Windows": {strings.Repeat("150000\r\n", 1e6), "1000000", ""},
		"a tokenizer's response":     {`{"count":2,"max_model_len":9,"tokens":[1,2]}`, "2", ""},
		"a misspelled field":         {`{"token_ids":[1],"cache_slat":"s"}`, "1", `warning: a query ignores the fields "cache_slat"; check their spelling`},
	} {
		file := filepath.Join(t.TempDir(), "prompt")
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, errs := kvcluster(t, "query", "--server", url, "--model", "m", "--file", file)
		if code != 0 || !strings.Contains(out, "these "+c.tokens+" tokens") || strings.TrimSpace(errs) != c.warning {
			t.Errorf("%s: exit code %d: %s%s", name, code, out, errs)
		}
	}
}

func TestQueryNamesTheWorkersInDoubt(t *testing.T) {
	var out strings.Builder
	err := printScores(&out, api.Scores{Doubts: []api.Doubt{
		{Reason: "dead", TooLow: true, Instances: strings.Split("a b c d e f g", " ")},
		{Reason: "no_removals", TooHigh: true, All: true},
	}}, 16)
	const want = "IN DOUBT (dead): scores may be too low for a, b, c, d, e and 2 more\n" +
		"IN DOUBT (no_removals): scores may be too high for all workers\n"
	if err != nil || !strings.HasPrefix(out.String(), want) {
		t.Errorf("got %q, %v", out.String(), err)
	}
}
