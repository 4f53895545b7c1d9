package main

import (
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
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
