package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"
)

// configFile finds the file named by --config, -c or KVCLUSTER_CONFIG before the
// command line is parsed, because the file itself takes part in parsing.
func configFile(args []string) string {
	for i, a := range args {
		switch {
		case a == "--":
			return os.Getenv("KVCLUSTER_CONFIG")
		case (a == "--config" || a == "-c") && i+1 < len(args):
			return args[i+1]
		case strings.HasPrefix(a, "--config="):
			return strings.TrimPrefix(a, "--config=")
		}
	}
	return os.Getenv("KVCLUSTER_CONFIG")
}

// fileResolver supplies flag values from a YAML file. Keys are flag names without the leading dashes. A key
// that is not a flag of any command is an error.
type fileResolver struct {
	path   string
	text   string
	values map[string]yaml.Node
	// moreDocuments is set if content follows the first YAML document.
	moreDocuments bool
}

func newFileResolver(path string) (*fileResolver, error) {
	raw, err := readLimited(path, maxSettingsMiB)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("configuration file %s does not exist", path)
	}
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	r := &fileResolver{path: path, text: decodeText(raw)}
	decoder := yaml.NewDecoder(strings.NewReader(r.text))
	if err := decoder.Decode(&r.values); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("configuration file %s is not a YAML map of flag names to values: %w", path, err)
	}
	for !r.moreDocuments {
		var next any
		err := decoder.Decode(&next)
		if errors.Is(err, io.EOF) {
			break
		}
		r.moreDocuments = err != nil || next != nil
	}
	return r, nil
}

// Validate rejects unknown keys; it implements kong.Resolver.
func (r *fileResolver) Validate(app *kong.Application) error {
	known := map[string]bool{}
	collectFlags(app.Node, known)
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
	// A router without engine URLs runs no node, and may share its file with nodes on other machines.
	if flag.Tag.Group == ownNodeGroup && !mayRunNode(ctx) {
		return nil, nil
	}
	var parts []string
	for _, item := range listItems(&v) {
		more, err := r.itemParts(ctx, flag, cmp.Or(item.Alias, item))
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

// itemParts returns the values in one item of a setting. For a flag that takes pairs, the item may be a map.
func (r *fileResolver) itemParts(ctx *kong.Context, flag *kong.Flag, item *yaml.Node) (parts []string, err error) {
	if !takesPairs(flag) || item.Kind != yaml.MappingNode {
		text, err := scalarText(item, flag)
		switch {
		case err != nil || text == "":
			return nil, err
		case flag.IsMap() && !strings.Contains(text, "="):
			return nil, fmt.Errorf("line %d: expected NAME=VALUE, got %q", item.Line, text)
		}
		return []string{text}, nil
	}
	isList := func(name string) bool { return takesList(ctx, flag, name) }
	if item, err = r.rejoinLists(item, isList); err != nil {
		return nil, err
	}
	var pairs map[string]yaml.Node
	if err := item.Decode(&pairs); err != nil {
		return nil, fmt.Errorf("line %d: %w", item.Line, err)
	}
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		node := pairs[name]
		values := []*yaml.Node{&node}
		if isList(name) {
			values = listItems(&node)
		}
		for _, value := range values {
			text, err := scalarText(cmp.Or(value.Alias, value), flag)
			if err != nil {
				return nil, err
			}
			if text != "" {
				parts = append(parts, name+"="+text)
			}
		}
	}
	return parts, nil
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
