package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxWorkerFileMiB is enough for 100,000 ranks.
const maxWorkerFileMiB = 64

// exportedRank is one entry of a worker file, which is a JSON array of them.
type exportedRank struct {
	client.Registration
	Type        string          `json:"type,omitempty"`
	HashProfile api.HashProfile `json:"hash_profile,omitzero"`
	// Draining is an operator's drain of the rank's worker. Discovery restores its own drains.
	Draining bool `json:"draining,omitempty"`
}

// exportRanks lists the registered ranks. Discovered ranks are discovered again.
func exportRanks(workers []api.Worker) ([]exportedRank, error) {
	out := []exportedRank{}
	for _, w := range workers {
		for _, key := range numericKeys(w.Listeners) {
			rank, err := strconv.ParseUint(key, 10, 32)
			if err != nil {
				return nil, fmt.Errorf("worker %q has the invalid rank %q", w.Instance, key)
			}
			if l := w.Listeners[key]; !l.Discovered {
				out = append(out, exportedRank{client.Registration{
					Instance: w.Instance, Model: w.Model, Group: w.Group, BlockSize: w.BlockSize, Rank: uint32(rank), Registration: l.Registration,
				}, l.Type, l.HashProfile, slices.Contains(w.DrainedBy, api.ByOperator)})
			}
		}
	}
	return out, nil
}

// parseWorkerFile reads the output of export or of workers --json, and checks all entries.
func parseWorkerFile(raw []byte) ([]exportedRank, error) {
	text := decodeText(raw)
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	var entries []any
	err := decoder.Decode(&entries)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return nil, fmt.Errorf("line %d: invalid JSON: %w", 1+strings.Count(text[:min(int(syntax.Offset), len(text))], "\n"), err)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, errors.New("the file is empty or truncated")
	}
	if _, rest := decoder.Token(); err != nil || entries == nil || rest != io.EOF {
		return nil, errors.New("expected one JSON array, as kvcluster export writes")
	}
	var out []exportedRank
	seen, trial := map[rankKey]exportedRank{}, catalog.New()
	for i, entry := range entries {
		ranks, err := parseWorkerEntry(entry)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", i+1, err)
		}
		for _, r := range ranks {
			r.Group = cmp.Or(r.Group, defaultGroup)
			if r.DescribesPool() {
				r.Type = cmp.Or(r.Type, api.TypePool)
			}
			key := rankKey{r.Instance, r.Rank}
			if earlier, again := seen[key]; again && earlier == r {
				continue
			} else if again {
				return nil, fmt.Errorf("entry %d: worker %q rank %d is listed twice with different settings", i+1, r.Instance, r.Rank)
			}
			seen[key], out = r, append(out, r)
			if err := r.check(trial, uint64(len(out))); err != nil {
				return nil, fmt.Errorf("entry %d: %w", i+1, err)
			}
		}
	}
	return out, nil
}

type rankKey struct {
	instance api.ID
	rank     uint32
}

func parseWorkerEntry(value any) ([]exportedRank, error) {
	entry, _ := json.Marshal(wholeNumbers(value)) // it was decoded from JSON
	var worker api.Worker
	if json.Unmarshal(entry, &worker) == nil && len(worker.Listeners) > 0 {
		return exportRanks([]api.Worker{worker})
	}
	decoder := json.NewDecoder(strings.NewReader(string(entry)))
	decoder.DisallowUnknownFields() // a misspelled replay_endpoint would cost blocks later
	var r exportedRank
	err := decoder.Decode(&r)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		field := wrong.Field[strings.LastIndex(wrong.Field, ".")+1:]
		return nil, fmt.Errorf("%s cannot be a JSON %s", cmp.Or(field, "an entry"), wrong.Value)
	}
	return []exportedRank{r}, err
}

// wholeNumbers turns 16.0 into 16 throughout a decoded value. Data frame libraries write integers that way.
func wholeNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		if whole, fraction, _ := strings.Cut(v.String(), "."); strings.Trim(fraction, "0") == "" {
			return json.Number(whole)
		}
	case map[string]any:
		for name, field := range v {
			v[name] = wholeNumbers(field)
		}
	case []any:
		for i, item := range v {
			v[i] = wholeNumbers(item)
		}
	}
	return value
}

// warnOfPaddedNames reports each text with surrounding white space or invisible characters once, in any field.
// Nodes accept such names, so a refusal would keep an export from being restored.
func warnOfPaddedNames(w io.Writer, ranks []exportedRank) {
	type name struct{ field, value string }
	warned := map[name]bool{}
	var check func(field, value gjson.Result) bool
	check = func(field, value gjson.Result) bool {
		if value.IsObject() {
			value.ForEach(check)
		}
		n := name{field.Str, value.Str}
		if shown := visibleText(n.value); shown != n.value && !warned[n] {
			warned[n] = true
			fmt.Fprintf(w, "warning: %s %q differs from %q; remove the invisible characters unless they are intended\n", n.field, n.value, shown)
		}
		return true
	}
	for _, r := range ranks {
		entry, _ := json.Marshal(r) // it has only strings, integers and booleans
		gjson.ParseBytes(entry).ForEach(check)
	}
}

// visibleText returns a name as a reader would type it.
func visibleText(name string) string {
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case !unicode.IsGraphic(r):
			return -1
		}
		return r
	}, name))
}

// check applies a node's own checks, with trial as the catalog of the earlier entries.
func (r exportedRank) check(trial *catalog.Catalog, index uint64) error {
	if r.Instance == "" || r.Model == "" || r.BlockSize == 0 || r.Endpoint == "" {
		return errors.New("instance_id, model_name, block_size and endpoint are required")
	}
	if r.Type == "" && r.HashProfile != (api.HashProfile{}) {
		return errors.New("hash_profile requires type")
	}
	body, err := json.Marshal(r.request())
	if err != nil {
		return err
	}
	reg, err := server.ParseRegistration(body)
	if err != nil {
		return err
	}
	return trial.Register(index, reg)
}
