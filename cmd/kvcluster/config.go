package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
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

// fileResolver gives flags their value from a YAML file. Keys are flag names
// without dashes in front; a key that is no flag of any command is an error.
type fileResolver struct {
	path   string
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
	r := &fileResolver{path: path}
	decoder := yaml.NewDecoder(strings.NewReader(decodeText(raw)))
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
func (r *fileResolver) Resolve(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	for _, env := range flag.Envs {
		if _, set := os.LookupEnv(env); set {
			return nil, nil
		}
	}
	v, ok := r.values[flag.Name]
	if !ok {
		return nil, nil
	}
	items := []*yaml.Node{&v}
	if list := cmp.Or(v.Alias, &v); list.Kind == yaml.SequenceNode {
		items = list.Content
	}
	var parts []string
	for _, item := range items {
		item = cmp.Or(item.Alias, item)
		var value any
		if item.Kind != yaml.ScalarNode || item.Decode(&value) != nil {
			return nil, fmt.Errorf("configuration file %s, line %d: %s must be a plain value or a list of them", r.path, item.Line, flag.Name)
		}
		number, isFloat := value.(float64)
		switch {
		case value == nil:
		case flag.Target.Kind() == reflect.String || flag.IsSlice():
			parts = append(parts, item.Value) // as written: YAML would read 010 as 8
		case isFloat:
			parts = append(parts, strconv.FormatFloat(number, 'f', -1, 64))
		case value != "":
			parts = append(parts, fmt.Sprint(value))
		}
	}
	if len(parts) == 0 {
		return nil, nil
	}
	return strings.Join(parts, ","), nil
}
