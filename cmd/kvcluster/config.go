package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/docker/go-units"
	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// BeforeResolve adds the file of --config as a source of flags. The parser calls it.
func (c *commands) BeforeResolve(line *kong.Context) (err error) {
	flag := flagNamed(line, "config")
	if uses := slices.DeleteFunc(slices.Clone(line.Path), func(p *kong.Path) bool { return p.Flag != flag }); len(uses) > 1 {
		return errors.New("--config is given more than once; merge the files")
	}
	path, _ := line.FlagValue(flag).(string)
	if path == "" {
		return nil
	}
	if c.file, err = newFileResolver(path); err == nil {
		line.AddResolver(c.file)
	}
	return err
}

// fileResolver supplies flag values from a YAML file. Keys are flag names without the leading dashes. A key
// that is not a flag of any command is an error.
type fileResolver struct {
	path   string
	values map[string]yaml.Node
	// moreDocuments is set if content follows the first YAML document.
	moreDocuments bool
	unreadKeys    []string // of those documents
}

func newFileResolver(path string) (*fileResolver, error) {
	raw, err := bounded.ReadFile(path, maxSettingsMiB)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("configuration file %s does not exist", path)
	}
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	r := &fileResolver{path: path}
	decoder := yaml.NewDecoder(strings.NewReader(decodeText(raw)))
	if err := decoder.Decode(&r.values); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("configuration file %s is not a YAML map of flag names to values: %w%s", path, err, hiddenCharacterNote(decodeText(raw)))
	}
	for {
		var next map[string]yaml.Node
		if err := decoder.Decode(&next); err != nil {
			r.moreDocuments = r.moreDocuments || !errors.Is(err, io.EOF)
			return r, nil
		}
		r.moreDocuments = r.moreDocuments || next != nil
		r.unreadKeys = slices.AppendSeq(r.unreadKeys, maps.Keys(next))
	}
}

// hiddenCharacterNote names a likely cause of invalid YAML, such as a no-break space after a colon, or returns "".
func hiddenCharacterNote(text string) string {
	for i, line := range strings.Split(text, "\n") {
		if r, found := catalog.HiddenCharacter(strings.Trim(line, " \r")); found {
			return fmt.Sprintf("; line %d has the invisible character %U", i+1, r)
		}
	}
	return ""
}

// Validate rejects unknown keys; it implements kong.Resolver.
func (r *fileResolver) Validate(app *kong.Application) error {
	known := map[string]bool{}
	collectFlags(app.Node, known)
	delete(known, "config") // a file cannot include another
	var unknown []string
	for k := range r.values {
		if !known[k] {
			unknown = append(unknown, strconv.Quote(k))
		}
	}
	if len(unknown) > 0 {
		slices.Sort(unknown)
		return fmt.Errorf("configuration file %s has unknown keys: %s (see kvcluster serve --help)", r.path, strings.Join(unknown, ", "))
	}
	return nil
}

func collectFlags(n *kong.Node, into map[string]bool) {
	for _, f := range n.Flags {
		into[f.Name] = true
	}
	for _, c := range n.Children {
		collectFlags(c, into)
	}
}

// Resolve implements kong.Resolver. An environment variable wins over the file.
func (r *fileResolver) Resolve(ctx *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, env := range flag.Envs {
		if _, set := os.LookupEnv(env); set {
			return nil, nil
		}
	}
	parts, err := r.parts(ctx, flag)
	if err != nil {
		return nil, err
	}
	switch {
	case len(parts) == 0:
		return nil, nil
	case flag.IsMap():
		pairs := map[string]any{}
		for _, part := range parts {
			name, value, _ := strings.Cut(part, "=")
			pairs[name] = value
		}
		return pairs, nil
	case flag.IsSlice() && flag.Tag.Sep == -1: // its values may contain commas
		list := make([]any, len(parts))
		for i, part := range parts {
			list[i] = part
		}
		return list, nil
	}
	return strings.Join(parts, ","), nil
}

// parts returns a flag's setting in the file as the values of repeated flags.
func (r *fileResolver) parts(ctx *kong.Context, flag *kong.Flag) ([]string, error) {
	v, ok := r.values[flag.Name]
	if !ok {
		return nil, nil
	}
	// A router that runs no node may share its file with nodes on other machines.
	if flag.Tag.Group == ownNodeGroup && (!runsOwnNode(ctx) || r.namesServer()) {
		return nil, nil
	}
	var parts []string
	for _, item := range listItems(&v) {
		more, err := itemParts(flag, cmp.Or(item.Alias, item))
		if err != nil {
			return nil, fmt.Errorf("configuration file %s, %w", r.path, err)
		}
		parts = append(parts, more...)
	}
	return slices.DeleteFunc(parts, func(part string) bool {
		if flag.Name == "node-flag" {
			return commandLineSets(ctx, pairName(part))
		}
		return flag.Tag.Group == ownNodeGroup && commandLineSets(ctx, strings.TrimPrefix(flag.Name, "node-"))
	}), nil
}

// namesServer reports whether the file sets --server, which the parser notes only after all keys are resolved.
func (r *fileResolver) namesServer() bool {
	server := r.values["server"]
	return slices.ContainsFunc(listItems(&server), func(n *yaml.Node) bool { return n.Value != "" && n.Tag != "!!null" })
}

// itemParts returns the values in one item of a setting. For a flag that takes pairs, the item may be a map.
func itemParts(flag *kong.Flag, item *yaml.Node) ([]string, error) {
	if takesPairs(flag) && item.Kind == yaml.MappingNode {
		return mapParts(flag, item)
	}
	text, err := scalarText(item, flag)
	switch {
	case err != nil || text == "":
		return nil, err
	case flag.IsMap() && !strings.Contains(text, "="):
		return nil, fmt.Errorf("line %d: expected NAME=VALUE, got %q", item.Line, text)
	}
	return []string{text}, nil
}

// mapParts returns a map's entries as NAME=VALUE. Under node-flag, a value may be a list, as for a key of serve.
func mapParts(flag *kong.Flag, m *yaml.Node) (parts []string, err error) {
	var pairs map[string]yaml.Node
	if err := m.Decode(&pairs); err != nil {
		return nil, fmt.Errorf("line %d: %w", m.Line, err)
	}
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		value := pairs[name]
		if m.Style&yaml.FlowStyle != 0 && value.Tag == "!!null" && value.Value == "" { // as B has in {name: A,B}
			return nil, fmt.Errorf("line %d: %q has no value; write NAME: VALUE or NAME: null, and quote a value that contains a comma", value.Line, name)
		}
		items := []*yaml.Node{&value}
		if flag.Name == "node-flag" {
			items = listItems(&value)
		}
		var texts []string
		for _, item := range items {
			text, err := scalarText(cmp.Or(item.Alias, item), flag)
			if err != nil {
				return nil, err
			}
			if text != "" {
				texts = append(texts, text)
			}
		}
		if len(texts) > 0 {
			parts = append(parts, name+"="+strings.Join(texts, ","))
		}
	}
	return parts, nil
}

// listItems returns the items of a list, or else the node itself.
func listItems(n *yaml.Node) []*yaml.Node {
	if list := cmp.Or(n.Alias, n); list.Kind == yaml.SequenceNode {
		return list.Content
	}
	return []*yaml.Node{n}
}

// scalarText returns a YAML scalar as it would be written on the command line.
func scalarText(n *yaml.Node, flag *kong.Flag) (string, error) {
	var value any
	if n.Kind != yaml.ScalarNode || n.Decode(&value) != nil {
		return "", fmt.Errorf("line %d: %s must be a plain value or a list of them", n.Line, flag.Name)
	}
	target := flag.Target.Type()
	if flag.IsCumulative() {
		target = target.Elem()
	}
	switch number, isFloat := value.(float64); {
	case value == nil:
		return "", nil
	case target.Kind() == reflect.String:
		return n.Value, nil // as written: YAML would read 010 as 8
	case isFloat:
		return strconv.FormatFloat(number, 'f', -1, 64), nil
	}
	return fmt.Sprint(value), nil
}

// takesPairs reports whether a flag is repeatable, with values of the form NAME=VALUE.
func takesPairs(flag *kong.Flag) bool {
	return flag.IsMap() || flag.IsSlice() && strings.Contains(flag.PlaceHolder, "=")
}

func pairName(pair string) string {
	name, _, _ := strings.Cut(pair, "=")
	return strings.TrimPrefix(strings.TrimSpace(name), "--")
}

// combinePairs adds the pairs of the environment and the file to each flag that takes pairs, because the parser
// uses only one source per flag. A name keeps the values of the first source that has it. file may be nil.
func combinePairs(line *kong.Context, file *fileResolver) error {
	for _, flag := range line.Flags() {
		if !takesPairs(flag) || !isGiven(line, flag) {
			continue
		}
		for _, name := range flag.Envs {
			addPairs(flag, kong.SplitEscaped(os.Getenv(name), flag.Tag.Sep))
		}
		if file == nil {
			continue
		}
		pairs, err := file.parts(line, flag)
		if err != nil {
			return err
		}
		if flag.IsSlice() && flag.Tag.Sep != -1 {
			pairs = kong.SplitEscaped(strings.Join(pairs, ","), flag.Tag.Sep)
		}
		addPairs(flag, pairs)
	}
	return nil
}

// addPairs adds the pairs whose names the flag lacks.
func addPairs(flag *kong.Flag, pairs []string) {
	switch target := flag.Target.Addr().Interface().(type) {
	case *[]string:
		given := *target
		for _, pair := range pairs {
			if !slices.ContainsFunc(given, func(other string) bool { return pairName(other) == pairName(pair) }) {
				*target = append(*target, pair)
			}
		}
	case *map[string]string:
		for _, pair := range pairs {
			name, value, _ := strings.Cut(pair, "=")
			if _, given := (*target)[name]; !given {
				(*target)[name] = value
			}
		}
	}
}

// commandLineSets reports whether the command line sets a flag of a router's node, in either of its forms.
func commandLineSets(line *kong.Context, serveFlag string) bool {
	return slices.ContainsFunc(line.Path, func(p *kong.Path) bool {
		if p.Flag == nil || p.Resolved {
			return false
		}
		if p.Flag.Name != "node-flag" {
			return isShortForm(p.Flag) && strings.TrimPrefix(p.Flag.Name, "node-") == serveFlag
		}
		pairs, _ := line.Value(p).Interface().([]string)
		return slices.ContainsFunc(pairs, func(pair string) bool { return pairName(pair) == serveFlag })
	})
}

// File size limits, in MiB. A prompt file may exceed the request limit because of indentation.
const (
	maxSettingsMiB = 4
	maxPromptMiB   = 32
)

// decodeText removes a byte-order mark and converts UTF-16 that has one to UTF-8.
func decodeText(raw []byte) string {
	// These decoders replace invalid input instead of failing.
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	return string(text)
}

// parseSize reads a number of bytes with an optional K, M, G or T (powers of 1024). "" is 0.
func parseSize(s string) (uint64, error) {
	if s == "" {
		return 0, nil
	}
	text := strings.TrimSuffix(strings.TrimSpace(s), "i") // Kubernetes writes 4Gi
	size, err := units.RAMInBytes(text)
	// The library truncates. A size that became 0 would mean unlimited, and 1.5 lacks its unit.
	plain, plainErr := strconv.ParseFloat(strings.TrimRight(text, "Bb "), 64)
	truncated := size == 0 && strings.ContainsAny(s, "123456789") || plainErr == nil && plain != float64(size)
	if err != nil || truncated || size < 0 || size == math.MaxInt64 {
		return 0, fmt.Errorf("%q is not a size like 512M or 24G", s)
	}
	return uint64(size), nil
}
