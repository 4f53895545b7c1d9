package main

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// guards are the flags without which a command changes or exposes what its user meant to protect. A setting that
// nearly gives one is refused, where others only cause a warning.
var guards = strings.Fields(`shadow dry-run allow-frontends allow-engines key-file tls-cert-file tls-key-file node-tls-cert-file node-tls-key-file
	query-token-file report-token-file register-token-file route-token-file admin-token-file`)

// oneDashWord matches what the parser would read as short flags, or as one with its value.
var oneDashWord = regexp.MustCompile(`^-([A-Za-z][\w-]{2,})(=|$)`)

// refuseOneDash refuses a long flag with one dash. The parser would read -shadow as -s hadow.
func refuseOneDash(app *kong.Application, args []string) error {
	known := map[string]bool{}
	collectFlags(app.Node, known)
	for _, arg := range args {
		if arg == "--" {
			break
		}
		word := oneDashWord.FindStringSubmatch(arg)
		if word == nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(known)) {
			// With another first letter, such as in -gshadow, the word is a short flag and its value.
			mistyped := slices.Contains(guards, name) && word[1][0] == name[0] && resembles(word[1], name)
			if letters(word[1]) == letters(name) || mistyped {
				return fmt.Errorf("invalid flag -%s: write --%s with two dashes, or put a space between a short flag and its value", word[1], name)
			}
		}
	}
	return nil
}

// refuseIgnoredGuards refuses the variables and configuration keys that look like a guard of the command, and have no
// effect. file may be nil.
func refuseIgnoredGuards(line *kong.Context, file *fileResolver) error {
	variables := strayVariables(line)
	for _, name := range guards {
		f := flagNamed(line, name)
		if f == nil || isGiven(line, f) || f.Tag.Group == ownNodeGroup && !runsOwnNode(line) {
			continue
		}
		for _, variable := range variables {
			if resembles(variable, "kvcluster"+name) || resembles(variable, "kvcluster"+line.Selected().Name+name) {
				return fmt.Errorf("the environment variable %q has no effect: give --%s, or unset it", variable, name)
			}
		}
		if file != nil && slices.Contains(file.unreadKeys, name) {
			return fmt.Errorf("the key %s in %s has no effect: keep all keys in the file's first YAML document", name, file.path)
		}
	}
	return nil
}

// strayVariables returns the variables that are on, and that no command reads. The others may be meant for a node
// that shares the environment.
func strayVariables(line *kong.Context) (stray []string) {
	read := readVariables(line)
	for _, v := range slices.Sorted(slices.Values(os.Environ())) {
		name, value, _ := strings.Cut(v, "=")
		off := slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(value))
		if _, known := read[name]; !known && !off {
			stray = append(stray, name)
		}
	}
	return stray
}

// letters returns a name without its case and separators.
func letters(name string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(name))
}

// resembles reports whether the letters of two names differ by one typing error at most.
func resembles(a, b string) bool {
	a = letters(a)
	b = letters(b)
	for a != "" && b != "" && a[0] == b[0] {
		a = a[1:]
		b = b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a = a[:len(a)-1]
		b = b[:len(b)-1]
	}
	swapped := len(a) == 2 && b == a[1:]+a[:1]
	return len(a) <= 1 && len(b) <= 1 || swapped
}
