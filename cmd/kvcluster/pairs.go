package main

import (
	"cmp"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"
)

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

// takesList reports whether a name of a flag's pairs may have several values.
func takesList(line *kong.Context, flag *kong.Flag, name string) bool {
	return flag.Name == "node-flag" && slices.ContainsFunc(line.Model.Children, func(command *kong.Node) bool {
		return command.Name == "serve" && slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool {
			return f.Name == name && f.Target.Kind() == reflect.Slice
		})
	})
}

// rejoinLists returns a map in which {name: A,B} has the list of A and B. YAML reads B as a key without a value.
func (r *fileResolver) rejoinLists(m *yaml.Node, isList func(name string) bool) (*yaml.Node, error) {
	out := *m
	out.Content = nil
	for pair := range slices.Chunk(m.Content, 2) {
		key, last := pair[0], len(out.Content)-1
		switch {
		case pair[1].Tag != "!!null" || r.hasColon(key):
			out.Content = append(out.Content, pair...)
		case last < 0 || !isList(out.Content[last-1].Value):
			return nil, fmt.Errorf("line %d: %q has no value; write NAME: VALUE, and quote a value that contains a comma", key.Line, key.Value)
		default:
			out.Content[last] = &yaml.Node{Kind: yaml.SequenceNode, Content: append(slices.Clone(listItems(out.Content[last])), key)}
		}
	}
	return &out, nil
}

// hasColon reports whether a colon follows a key in the file.
func (r *fileResolver) hasColon(key *yaml.Node) bool {
	lines := strings.Split(r.text, "\n")
	if key.Line > len(lines) {
		return true // the file has line breaks that only YAML counts
	}
	line := []rune(lines[key.Line-1])
	_, rest, _ := strings.Cut(string(line[min(key.Column-1, len(line)):]), key.Value)
	return strings.HasPrefix(strings.TrimLeft(rest, "\"' \t"), ":")
}

// listItems returns the items of a list, or else the node itself.
func listItems(n *yaml.Node) []*yaml.Node {
	if list := cmp.Or(n.Alias, n); list.Kind == yaml.SequenceNode {
		return list.Content
	}
	return []*yaml.Node{n}
}
