// Package workerfile has the format of kvcluster export and import, a JSON array with one entry per registered rank,
// the checks that only a whole list of registrations allows, and the way to send such a list.
package workerfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// MaxMiB limits the size of a file. It is enough for 100,000 ranks.
const MaxMiB = 64

// defaultGroup is the routing group of an entry that names none.
const defaultGroup = "default"

// Entry is one entry of a worker file.
type Entry struct {
	client.Registration
	Type        string          `json:"type,omitempty"`
	HashProfile api.HashProfile `json:"hash_profile,omitzero"`
	// Draining is an operator's drain of the rank's worker. Discovery restores its own drains.
	Draining bool `json:"draining,omitempty"`
}

// Entries lists the registered ranks. Discovered ranks are discovered again.
func Entries(workers []api.Worker) ([]Entry, error) {
	out := []Entry{}
	for _, w := range workers {
		first := len(out)
		for key := range w.Listeners {
			rank, err := strconv.ParseUint(key, 10, 32)
			if err != nil {
				return nil, fmt.Errorf("worker %q has the invalid rank %q", w.Instance, key)
			}
			if l := w.Listeners[key]; !l.Discovered {
				out = append(out, Entry{client.Registration{
					Instance: w.Instance, Model: w.Model, Group: w.Group, BlockSize: w.BlockSize, Rank: uint32(rank), Registration: l.Registration,
				}, l.Type, l.HashProfile, slices.Contains(w.DrainedBy, api.ByOperator)})
			}
		}
		slices.SortFunc(out[first:], func(a, b Entry) int { return cmp.Compare(a.Rank, b.Rank) })
	}
	return out, nil
}

// BodyParser reads the body of POST /register as a node does.
type BodyParser func(body []byte) (catalog.Registration, error)

// Parse reads the output of export or of workers --json, and checks all entries.
func Parse(text string, parseBody BodyParser) ([]Entry, error) {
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
	var out []Entry
	seen, trial := map[Key]Entry{}, catalog.New()
	for i, entry := range entries {
		ranks, err := parseEntry(entry)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", i+1, err)
		}
		for _, r := range ranks {
			r.Group = cmp.Or(r.Group, defaultGroup)
			if r.DescribesPool() {
				r.Type = cmp.Or(r.Type, api.TypePool)
			}
			key := Key{r.Instance, r.Rank}
			if earlier, again := seen[key]; again && earlier == r {
				continue
			} else if again {
				return nil, fmt.Errorf("entry %d: worker %q rank %d is listed twice with different settings", i+1, r.Instance, r.Rank)
			}
			seen[key], out = r, append(out, r)
			if err := r.check(parseBody, trial, uint64(len(out))); err != nil {
				return nil, fmt.Errorf("entry %d: %w", i+1, err)
			}
		}
	}
	return out, nil
}

// Key identifies a rank.
type Key struct {
	Instance api.ID
	Rank     uint32
}

func parseEntry(value any) ([]Entry, error) {
	entry, _ := json.Marshal(wholeNumbers(value)) // it was decoded from JSON
	var worker api.Worker
	if json.Unmarshal(entry, &worker) == nil && len(worker.Listeners) > 0 {
		return Entries([]api.Worker{worker})
	}
	decoder := json.NewDecoder(strings.NewReader(string(entry)))
	decoder.DisallowUnknownFields() // a misspelled replay_endpoint would cost blocks later
	var r Entry
	err := decoder.Decode(&r)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		field := wrong.Field[strings.LastIndex(wrong.Field, ".")+1:]
		return nil, fmt.Errorf("%s cannot be a JSON %s", cmp.Or(field, "an entry"), wrong.Value)
	}
	return []Entry{r}, err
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

// Request returns the body of POST /register. Only Mooncake's dialect has an engine type, and the
// field for the model selects the dialect.
func (r Entry) Request() any {
	if r.Type == "" || r.Type == api.RolePrefill || r.Type == api.RoleDecode {
		return r
	}
	return struct {
		Entry
		Hidden    string `json:"model_name,omitempty"`
		Modelname string `json:"modelname"`
	}{Entry: r, Modelname: r.Model}
}

// WarnOfPaddedNames reports each text with surrounding white space or invisible characters once, in any field.
// Nodes accept such names, so a refusal would keep an export from being restored.
func WarnOfPaddedNames(w io.Writer, ranks []Entry) {
	type name struct{ field, value string }
	warned := map[name]bool{}
	var check func(field, value gjson.Result) bool
	check = func(field, value gjson.Result) bool {
		if value.IsObject() {
			value.ForEach(check)
		}
		n := name{field.Str, value.Str}
		if shown := catalog.VisibleName(n.value); shown != n.value && !warned[n] {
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

// check applies a node's own checks, with trial as the catalog of the earlier entries.
func (r Entry) check(parseBody BodyParser, trial *catalog.Catalog, index uint64) error {
	if r.Instance == "" || r.Model == "" || r.BlockSize == 0 || r.Endpoint == "" {
		return errors.New("instance_id, model_name, block_size and endpoint are required")
	}
	if r.Type == "" && r.HashProfile != (api.HashProfile{}) {
		return errors.New("hash_profile requires type")
	}
	body, err := json.Marshal(r.Request())
	if err != nil {
		return err
	}
	reg, err := parseBody(body)
	if err != nil {
		return err
	}
	return trial.Register(index, reg)
}

// WarnOfReferences reports each mistake once that shows only beside other ranks. Nodes accept such registrations,
// because the next one may mend them.
func WarnOfReferences(w io.Writer, added, existing []Entry) {
	type indexGroup struct{ model, group string }
	type server struct {
		indexGroup
		url  string
		rank uint32
	}
	serverOf := func(r Entry) server {
		return server{indexGroup{r.Model, r.Group}, strings.TrimRight(r.ServingURL, "/"), r.Rank}
	}
	pools := map[api.ID]indexGroup{}
	servers := map[server]api.ID{}
	for _, r := range slices.Concat(existing, added) {
		if strings.EqualFold(r.Type, api.TypePool) {
			pools[r.Instance] = indexGroup{r.Model, r.Group}
		}
		servers[serverOf(r)] = cmp.Or(servers[serverOf(r)], r.Instance)
	}
	warned := map[string]bool{}
	warn := func(format string, args ...any) {
		if text := fmt.Sprintf(format, args...); !warned[text] {
			warned[text] = true
			fmt.Fprintln(w, "warning:", text)
		}
	}
	const noCredit = "so routers credit the engines that name it with no pooled blocks"
	for _, r := range added {
		switch of, isPool := pools[r.Pool]; {
		case r.Pool == "" || r.Pool == api.NoPool:
		case !isPool:
			warn("no known pool has the ID %q, %s; correct the ID, or register that pool", r.Pool, noCredit)
		case of != indexGroup{r.Model, r.Group}:
			warn("the pool %q belongs to model %q in routing group %q, %s for model %q in %q; register it for them under another ID",
				r.Pool, of.model, of.group, noCredit, r.Model, r.Group)
		}
		if first := servers[serverOf(r)]; r.ServingURL != "" && first != r.Instance {
			warn("several workers have the serving URL %q of worker %q, so that engine gets the requests for all their blocks; give each its own", r.ServingURL, first)
		}
	}
}
