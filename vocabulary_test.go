package kvcluster_test

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// term is a pattern of lower-case words, and what to write in their place.
type term struct{ pattern, instead string }

// retiredTerms have no legitimate use in comments, messages, names or file names.
var retiredTerms = []term{
	{"life", "incarnation, or lifetime"},
	{"tenures?", "assignment epoch"},
	{"takeovers?", "failover or reassignment"},
	{"found(ers?|ed|ing)", "bootstrap"},
	{"most voters", "quorum"},
	{"strangers?", "foreign node or unknown peer"},
	{"(stands?|stood|standing) still", "is paused or stalls"},
	{"(makes?|made|making) good", "recover"},
	{"(tells?|told|telling) ahead", "prefetch"},
	{"questions?", "request"},
	{"patience", "timeout or retry limit"},
	{"bundl(e|es|ed|ing)", "batch"},
	{"folders?", "directory"},
	{"twins?", "in-memory fake"},
	{"judg(e|es|ed|ing)", "checker or check"},
	{"campaigns?", "benchmark series"},
	{"in turns", "interleaved"},
	{"by the machine", "chosen automatically"},
	{"whoever|nobody|somebody", "the component's name"},
}

// documentedField belongs to the JSON and the Go API of /status, so it keeps its name.
const documentedField = "Strangers"

// ambiguousTerms are retired in one sense and ordinary in another, so only a reader can check them.
var ambiguousTerms = []term{
	{"lives", "incarnations"},
	{"cop(y|ies)", "replica, for an owner's data"},
	{"fill(s|ed|ing)?", "resync for a replica, catch up for a rank"},
	{"labels?", "applied position, for a replica"},
	{"readers?", "ingest node, for a stream"},
	{"followers?", "non-voter, for a member without a vote"},
	{"answer(s|ed)?", "response"},
	{"gather(s|ed|ing)?", "batch"},
	{"looks?", "poll"},
	{"rests?", "delay"},
	{"room", "memory budget or disk space"},
	{"collector", "garbage collector"},
	{"cuts?", "network partition"},
}

var (
	// verbatim matches the parts of a comment that quote something which cannot be renamed: quoted
	// text, flags and mixed-case identifiers.
	verbatim = regexp.MustCompile("`[^`]*`" + `|"[^"]*"|\B--?[a-z][a-z-]*|\b\w*[a-z][A-Z]\w*`)
	wordEnd  = regexp.MustCompile(`([A-Z][a-z])|_`)
)

// phrase is a comment, a message or a name, as lower-case words.
type phrase struct {
	at    token.Position
	words []string
}

func lowerWords(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r < 'a' || r > 'z' })
}

func nameWords(name string) []string { return lowerWords(wordEnd.ReplaceAllString(name, " $1")) }

func proseWords(text string) []string {
	return lowerWords(verbatim.ReplaceAllString(strings.Join(strings.Fields(text), " "), "."))
}

// phrasesOf returns a Go file's name, its comments, its names, and its messages.
// A message is a string of several words outside tests. Single words are keys and values, which stay compatible.
func phrasesOf(path string, source []byte) ([]phrase, error) {
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, path, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	out := []phrase{{token.Position{Filename: path}, nameWords(filepath.Base(path))}}
	for _, group := range file.Comments {
		out = append(out, phrase{set.Position(group.Pos()), proseWords(group.Text())})
	}
	seen := map[string]bool{}
	for n := range ast.Preorder(file) {
		if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING && !strings.HasSuffix(path, "_test.go") {
			text, err := strconv.Unquote(literal.Value)
			if err != nil {
				return nil, err
			}
			if text = cmp.Or(reflect.StructTag(text).Get("help"), text); strings.Contains(text, " ") {
				out = append(out, phrase{set.Position(literal.Pos()), proseWords(text)})
			}
		}
		if id, ok := n.(*ast.Ident); ok && !seen[id.Name] && id.Name != documentedField {
			seen[id.Name] = true
			out = append(out, phrase{set.Position(id.Pos()), nameWords(id.Name)})
		}
	}
	return out, nil
}

// uses describes each phrase that contains the term.
func (t term) uses(phrases []phrase) (out []string) {
	whole := regexp.MustCompile(`^(` + t.pattern + `)$`)
	longest := 1 + strings.Count(t.pattern, " ")
	matches := map[string]bool{} // most words repeat, and the pattern is slow
	for _, p := range phrases {
		for i := range len(p.words) - longest + 1 {
			candidate := strings.Join(p.words[i:i+longest], " ")
			match, known := matches[candidate]
			if !known {
				match = whole.MatchString(candidate)
				matches[candidate] = match
			}
			if match {
				out = append(out, fmt.Sprintf("%s: %q: write %s", p.at, candidate, t.instead))
				break
			}
		}
	}
	return out
}

// Comments, messages and names use the terms of ARCHITECTURE.md. Run with -v to list the ambiguous words.
func TestVocabulary(t *testing.T) {
	testtier.System.Require(t)
	var phrases []phrase
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if path == "bin" { // holds third-party tools
			return filepath.SkipDir
		}
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		more, err := phrasesOf(path, source)
		phrases = append(phrases, more...)
		return err
	})
	if err != nil || len(phrases) < 10_000 {
		t.Fatalf("%d comments and names: %v", len(phrases), err)
	}
	for _, term := range retiredTerms {
		for _, use := range term.uses(phrases) {
			t.Error(use)
		}
	}
	if !testing.Verbose() {
		return
	}
	for _, term := range ambiguousTerms {
		t.Logf("not checked: %s (%d uses); where it applies, write %s", term.pattern, len(term.uses(phrases)), term.instead)
	}
}

func TestVocabularyFindsRetiredTerms(t *testing.T) {
	for source, want := range map[string]bool{
		"// The node stands\n// still.":               true,
		"// Whoever reads it.":                        true,
		"var oldTenure int":                           true,
		"func f(life int) {}":                         true,
		"func TestAfterATakeover_Twice() {}":          true,
		"func TestJudgeAgrees() {}":                   true,
		`var e = errors.New("older tenure")`:          true,
		"type c struct{ A int `help:\"A folder.\"` }": true,
		`var usage = "give files with -judge"`:        false,
		"// Life is the incarnation.":                 true,
		"// NewLife sets `tenure` and \"life\".":      false,
		"var Tenure int":                              true,
		"var lifetime = \"life\"":                     false,
	} {
		phrases, err := phrasesOf("a.go", []byte("package a\n"+source))
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.ContainsFunc(retiredTerms, func(r term) bool { return r.uses(phrases) != nil }); got != want {
			t.Errorf("%q: rejected %t, want %t", source, got, want)
		}
	}
}
