package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
)

type queryCmd struct {
	serverFlags
	Model    string  `help:"Model name. Default: the model in --file, or the one that matches best." short:"m"`
	Group    string  `help:"Routing group. Default: the group in --file, or 'default'." short:"g"`
	Tokens   string  `help:"Token ids, separated by commas or spaces." short:"t"`
	File     string  `help:"File with one prompt: a JSON array, a list of token IDs, a /query body, a /tokenize response or a completion request with token IDs. Use - for standard input." short:"f"`
	Hashes   bool    `help:"The numbers are local block hashes, not token ids."`
	Lora     string  `help:"LoRA adapter of the request."`
	Salt     string  `help:"Cache salt of the request."`
	Explain  bool    `help:"Explain one worker's score block by block."`
	Instance string  `help:"With --explain: the worker. Default: the best match." short:"i"`
	Rank     *uint32 `help:"With --explain: its rank. Default: the best match." short:"r"`
	JSON     bool    `help:"Print the response as JSON." name:"json"`
}

// Help shows the ways to give a prompt.
func (queryCmd) Help() string {
	return `Scores count leading tokens, in whole blocks. GPU is the prefix in device memory. +CPU and
+DISK extend it through host memory and disk. LONGEST is the worker's best score.
Flags override the fields of a /query body given with --file. The node reads the prompt as it does
for the dashboard's explorer, and does not count it as traffic.

Examples:
  kvcluster query --model llama-3 --tokens 1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16
  tokenize prompt.txt | kvcluster query -m llama-3 --file - --json
  kvcluster query -m llama-3 -f prompt.json --explain --instance 7`
}

// Run sends the query and prints a table, best worker first.
func (c *queryCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	asked, err := c.request()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	var found api.Exploration
	if err := cl.Post(a.ctx, "/explore", asked, &found); err != nil {
		return fmt.Errorf("query: %w", err)
	}
	if found.Searched > 0 {
		fmt.Fprintf(a.stderr, "no model was named; showing model %s, routing group %s (%d searched)\n",
			client.Printable(found.Model), client.Printable(found.Group), found.Searched)
	}
	if len(found.Ignored) > 0 {
		fmt.Fprintf(a.stderr, "warning: a query ignores the fields %s; check their spelling\n", client.Printable(strings.Join(found.Ignored, ", ")))
	}
	for _, note := range found.Notes {
		fmt.Fprintln(a.stderr, "note: "+client.Printable(note))
	}
	return c.print(a.stdout, &found)
}

// request leaves the prompt's text to the node, which has the only parser.
func (c *queryCmd) request() (*api.ExploreRequest, error) {
	if (c.Tokens == "") == (c.File == "") {
		return nil, errors.New("give the prompt with either --tokens or --file")
	}
	if c.Instance != "" && !c.Explain {
		return nil, errors.New("--instance requires --explain")
	}
	raw := []byte(c.Tokens)
	if c.File != "" {
		var err error
		if raw, err = bounded.ReadFile(c.File, maxPromptMiB); err != nil {
			return nil, err
		}
	}
	text := decodeText(raw)
	if len(text) > server.MaxQueryBody/2 {
		text = compactPrompt(text)
	}
	if len(text) > server.MaxQueryBody {
		return nil, fmt.Errorf("the prompt exceeds the request size limit of %d MiB; shorten it", server.MaxQueryBody>>20)
	}
	return &api.ExploreRequest{
		Prompt:   text,
		Hashes:   c.Hashes,
		Model:    c.Model,
		Group:    c.Group,
		Lora:     c.Lora,
		Salt:     c.Salt,
		Explain:  c.Explain,
		Instance: api.ID(c.Instance),
		Rank:     c.Rank,
	}, nil
}

// compactPrompt keeps indentation and line ends from taking a prompt beyond the limit of a request.
func compactPrompt(text string) string {
	var compact bytes.Buffer
	if json.Compact(&compact, []byte(text)) == nil {
		return compact.String()
	}
	return strings.ReplaceAll(strings.Join(strings.Fields(text), " "), ", ", ",")
}

// print writes the explanation if there is one, and otherwise the scores. JSON has no scores in place of an explanation
// that failed, because its reader expects another shape.
func (c *queryCmd) print(w io.Writer, found *api.Exploration) error {
	switch {
	case found.Unexplained != nil && c.JSON:
		return unexplainedError(found.Unexplained)
	case found.Explanation != nil && c.JSON:
		return json.NewEncoder(w).Encode(found.Explanation)
	case found.Explanation != nil:
		_, err := fmt.Fprintln(w, client.PrintableLines(strings.TrimRight(found.ExplanationText, "\n")))
		return err
	case c.JSON:
		_, err := fmt.Fprintf(w, "%s\n", found.Scores)
		return err
	}
	var scores api.Scores
	if err := json.Unmarshal(found.Scores, &scores); err != nil {
		return fmt.Errorf("unexpected scores from /explore: %w", err)
	}
	err := printScores(w, scores, found.Tokens)
	if err == nil && found.Unexplained != nil {
		return unexplainedError(found.Unexplained)
	}
	return err
}

func unexplainedError(u *api.Unexplained) error {
	kind := client.ErrRefused
	switch u.Status {
	case http.StatusNotFound:
		kind = client.ErrNotFound
	case http.StatusBadRequest:
		kind = client.ErrBadRequest
	}
	return fmt.Errorf("explain: %s (%w)", client.Printable(u.Text), kind)
}

// maxMissing is the number of missing parts or workers that text output lists.
const maxMissing = 5

// printMissing lists the first missing parts of a partial response, and counts the others.
func printMissing(w io.Writer, missing []string) {
	more := 0
	if n := len(missing); n > 0 {
		if _, err := fmt.Sscanf(missing[n-1], "and %d more", &more); err == nil {
			missing = missing[:n-1]
		}
	}
	for _, m := range missing[:min(len(missing), maxMissing)] {
		fmt.Fprintln(w, "  "+client.Printable(m))
	}
	if more += max(0, len(missing)-maxMissing); more > 0 {
		fmt.Fprintf(w, "  and %d more\n", more)
	}
}

// doubtedWorkers names the first workers of a doubt, and counts the others.
func doubtedWorkers(d api.Doubt) string {
	if d.All {
		return "all workers"
	}
	if len(d.Instances) == 0 {
		return fmt.Sprintf("%d of the workers that are not listed", d.Omitted)
	}
	shown := d.Instances[:min(len(d.Instances), maxMissing)]
	names := client.Printable(strings.Join(shown, ", "))
	if more := len(d.Instances) - len(shown) + d.Omitted; more > 0 {
		return fmt.Sprintf("%s and %d more", names, more)
	}
	return names
}

func printScores(w io.Writer, ans api.Scores, given int) error {
	if ans.Partial {
		fmt.Fprintln(w, "PARTIAL: scores may be too low, or too high for a worker whose stream is behind:")
		printMissing(w, ans.Missing)
	}
	if ans.Stale {
		fmt.Fprintln(w, "STALE: the node cannot confirm that its shard map is current, or it used a dump from --peers")
	}
	for _, d := range ans.Doubts {
		fmt.Fprintf(w, "IN DOUBT (%s): scores may be %s for %s\n", client.Printable(d.Reason), d.Direction(), doubtedWorkers(d))
	}
	if len(ans.Instances) == 0 {
		_, err := fmt.Fprintf(w, "no worker holds the beginning of these %d tokens, or they are less than one block (add --explain --instance ID to see why)\n", given)
		return err
	}
	names := make([]string, 0, len(ans.Instances))
	for n := range ans.Instances {
		names = append(names, n)
	}
	slices.SortFunc(names, func(x, y string) int {
		a, b := ans.Instances[x], ans.Instances[y]
		if a.Longest != b.Longest {
			return int(int64(b.Longest) - int64(a.Longest))
		}
		return strings.Compare(x, y)
	})
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "WORKER\tLONGEST\tGPU\t+CPU\t+DISK\tBY RANK (GPU)")
	for _, n := range names {
		i := ans.Instances[n]
		ranks := ""
		for _, r := range numericKeys(i.DP) {
			ranks += fmt.Sprintf("%s:%d ", r, i.DP[r])
		}
		fmt.Fprintf(t, "%s\t%d\t%d\t%d\t%d\t%s\n", client.Printable(n), i.Longest, i.GPU, i.CPU, i.Disk, strings.TrimSpace(ranks))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w, "numbers are leading tokens already held; +CPU and +DISK include the columns to their left")
	return err
}
