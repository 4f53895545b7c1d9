package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type queryCmd struct {
	serverFlags
	Model    string `help:"Model name. Required unless --file contains it." short:"m"`
	Group    string `help:"Routing group. Default: the group in --file, or 'default'." short:"g"`
	Tokens   string `help:"Token ids, separated by commas or spaces." short:"t"`
	File     string `help:"File with one prompt: a JSON array, a list of token IDs, a /query body or a /tokenize response. Use - for standard input." short:"f"`
	Hashes   bool   `help:"The numbers are local block hashes, not token ids."`
	Lora     string `help:"LoRA adapter of the request."`
	Salt     string `help:"Cache salt of the request."`
	Explain  bool   `help:"Explain one worker's score block by block."`
	Instance string `help:"With --explain: the worker." short:"i"`
	Rank     uint32 `help:"With --explain: its rank." short:"r"`
	JSON     bool   `help:"Print the response as JSON." name:"json"`
}

// Help shows the ways to give a prompt.
func (queryCmd) Help() string {
	return `Scores count leading tokens, in whole blocks. GPU is the prefix in device memory. +CPU and
+DISK extend it through host memory and disk. LONGEST is the worker's best score.
Flags override the fields of a /query body given with --file.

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
	p, err := c.prompt()
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	body, path := p.body, "/query"
	if p.hashes {
		path = "/query_by_hash"
	}
	if c.Explain {
		return c.explain(a, cl, body)
	}
	if c.Instance != "" {
		return fmt.Errorf("%w: --instance requires --explain", errUsage)
	}
	var raw json.RawMessage
	if err := cl.Post(a.ctx, path, body, &raw); err != nil {
		if errors.Is(err, client.ErrNotFound) {
			err = fmt.Errorf("%w; %s", err, registeredModels(a, cl))
		}
		return fmt.Errorf("query: %w", err)
	}
	if c.JSON {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	var ans api.Scores
	if err := json.Unmarshal(raw, &ans); err != nil {
		return fmt.Errorf("unexpected response from %s: %w", path, err)
	}
	return printScores(a.stdout, ans, p.length)
}

// registeredModels returns a hint that lists the models with workers.
func registeredModels(a *app, cl *client.Client) string {
	var ws []workerEntry
	if err := cl.Get(a.ctx, "/workers", nil, &ws); err != nil {
		return "see kvcluster workers"
	}
	models := map[string]bool{}
	for _, w := range ws {
		name := w.Model
		if w.Group != "default" {
			name += " --group " + w.Group
		}
		models[client.Printable(name)] = true
	}
	if len(models) == 0 {
		return "no workers are registered"
	}
	names := slices.Sorted(maps.Keys(models))
	if more := len(names) - maxMissing; more > 0 {
		names = append(names[:maxMissing], fmt.Sprintf("and %d more", more))
	}
	return "registered models: " + strings.Join(names, ", ")
}

func (c *queryCmd) explain(a *app, cl *client.Client, body map[string]any) error {
	if c.Instance == "" {
		return fmt.Errorf("%w: --explain needs --instance", errUsage)
	}
	body["instance_id"], body["dp_rank"] = instanceID(c.Instance), c.Rank
	accept := "text/plain"
	if c.JSON {
		accept = "application/json"
	}
	var raw []byte
	if err := cl.PostAccept(a.ctx, "/explain", accept, body, &raw); err != nil {
		return fmt.Errorf("explain: %w", err)
	}
	text := strings.TrimRight(string(raw), "\n")
	if !c.JSON {
		text = client.PrintableLines(text)
	}
	_, err := fmt.Fprintln(a.stdout, text)
	return err
}

// prompt builds the request. Flags override the fields of a body in --file.
func (c *queryCmd) prompt() (prompt, error) {
	if (c.Tokens == "") == (c.File == "") {
		return prompt{}, errors.New("give the prompt with either --tokens or --file")
	}
	raw := []byte(c.Tokens)
	if c.File != "" {
		var err error
		if raw, err = readLimited(c.File, maxPromptMiB); err != nil {
			return prompt{}, err
		}
	}
	p, err := parsePrompt(decodeText(raw), c.Hashes)
	if err != nil {
		return p, err
	}
	for field, value := range map[string]string{"model_name": c.Model, "routing_group": c.Group, "lora_name": c.Lora} {
		if value != "" {
			p.body[field] = value
		}
	}
	if c.Salt != "" && !p.hashes { // hashes already include the salt
		p.body["cache_salt"] = c.Salt
	}
	if p.body["model_name"] == nil {
		return p, errors.New("missing model name: set --model")
	}
	return p, nil
}

// maxMissing is the number of missing parts or models that text output lists.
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
	names := client.Printable(strings.Join(d.Instances[:min(len(d.Instances), maxMissing)], ", "))
	if more := len(d.Instances) - maxMissing; more > 0 {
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
