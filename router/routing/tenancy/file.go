package tenancy

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kvcluster/kvcluster/router/routing/queue"
)

// defaultTenant sends the requests without a listed key.
const defaultTenant = "default"

// The weights are bounded, so that the queue's sums of weighted times stay exact enough.
const minWeight, maxWeight = 0.001, 1_000_000

// File is the operator's list of tenants. It is immutable, and has only the digests of the keys.
type File struct {
	byName     map[string]*tenant // always has defaultTenant
	byKey      map[[sha256.Size]byte]*tenant
	objectives map[string]queue.Priority // by the lower-case name of one of llm-d's InferenceObjectives
}

type tenant struct {
	name     string
	weight   float64
	priority queue.Priority // of the requests that ask for none
	limit    queue.Priority // the highest that a gateway may ask for
	gateway  bool           // its requests may name another tenant, and raise their priority
}

func newTenant(name string) *tenant {
	return &tenant{name: name, weight: 1, priority: queue.Normal, limit: queue.High}
}

func newFile() *File {
	return &File{
		byName:     map[string]*tenant{defaultTenant: newTenant(defaultTenant)},
		byKey:      map[[sha256.Size]byte]*tenant{},
		objectives: map[string]queue.Priority{},
	}
}

var (
	nameSyntax = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
	// keySyntax is visible ASCII without a comma, which is more likely meant to separate two keys.
	keySyntax = regexp.MustCompile(`^[!-+\--~]+$`)
	// syntaxErrorLine finds the one part of the YAML library's errors that cannot quote the file.
	syntaxErrorLine = regexp.MustCompile(`^yaml: (line \d+: )`)
)

var errEmpty = errors.New(`the file has no tenants; begin it with "tenants:", or start without it`)

// ParseFile reads the YAML that docs/sharing.md describes. An error names a line, and never quotes the file, because a
// key may stand in any place by mistake.
func ParseFile(content []byte) (*File, error) {
	root, err := onlyDocument(content)
	if err != nil {
		return nil, err
	}
	f := newFile()
	err = eachMember(root, func(name, value *yaml.Node) error {
		switch name.Value {
		case "tenants":
			return eachMember(value, f.addTenant)
		case "objectives":
			return eachMember(value, f.addObjective)
		}
		return errorAt(name, "unknown section; expected tenants or objectives, with the entries indented below")
	})
	if err != nil {
		return nil, err
	}
	for name := range f.byName {
		if f.byKey[sha256.Sum256([]byte(name))] != nil {
			return nil, errors.New("a tenant's name is also a key; rename the tenant, because logs and metrics show names")
		}
	}
	return f, nil
}

func onlyDocument(content []byte) (root *yaml.Node, err error) {
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		switch {
		case errors.Is(err, io.EOF) && root == nil:
			return nil, errEmpty
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil:
			line := ""
			if match := syntaxErrorLine.FindStringSubmatch(err.Error()); match != nil {
				line = match[1]
			}
			return nil, fmt.Errorf("%sinvalid YAML; save it as UTF-8, replace tabs and no-break spaces by spaces, and put keys with special characters in quotes", line)
		case isNull(document.Content[0]):
		case root != nil:
			return nil, errorAt(&document, "a second YAML document begins; merge it into the first")
		default:
			root = document.Content[0]
		}
	}
}

func errorAt(node *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("line %d: %s", node.Line, fmt.Sprintf(format, args...))
}

func isNull(node *yaml.Node) bool { return node.ShortTag() == "!!null" }

// resolved returns the node that an alias stands for, or any other node itself.
func resolved(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// eachMember calls read for the members of a map, which may be left empty.
func eachMember(node *yaml.Node, read func(name, value *yaml.Node) error) error {
	if isNull(node) {
		return nil
	}
	if node.Kind != yaml.MappingNode {
		return errorAt(node, `expected lines of the form "name: value", with a plain space after the colon`)
	}
	lines := map[string]int{}
	for i := 0; i < len(node.Content); i += 2 {
		name := resolved(node.Content[i])
		if earlier, repeated := lines[name.Value]; repeated {
			return errorAt(name, "the name is on line %d already; merge the two entries", earlier)
		}
		lines[name.Value] = name.Line
		if err := read(name, resolved(node.Content[i+1])); err != nil {
			return err
		}
	}
	return nil
}

func checkName(name *yaml.Node) error {
	if !nameSyntax.MatchString(name.Value) {
		return errorAt(name, "invalid name; expected up to 63 ASCII letters, digits, dots, dashes and underscores")
	}
	return nil
}

func (f *File) addObjective(name, value *yaml.Node) (err error) {
	if err := checkName(name); err != nil {
		return err
	}
	f.objectives[strings.ToLower(name.Value)], err = parsePriority(value)
	return err
}

func (f *File) addTenant(name, settings *yaml.Node) error {
	if err := checkName(name); err != nil {
		return err
	}
	t := newTenant(name.Value)
	f.byName[t.name] = t
	return eachMember(settings, func(setting, value *yaml.Node) (err error) {
		switch setting.Value {
		case "keys":
			return f.addKeys(t, value)
		case "weight":
			t.weight, err = parseWeight(value)
		case "priority":
			t.priority, err = parsePriority(value)
			t.limit = t.priority
		case "gateway":
			if isNull(value) || value.Decode(&t.gateway) != nil {
				return errorAt(value, "invalid value of gateway; expected true or false")
			}
		default:
			return errorAt(setting, "unknown setting; expected keys, weight, priority or gateway")
		}
		return err
	})
}

// addKeys reads a list of keys, or a single one.
func (f *File) addKeys(t *tenant, value *yaml.Node) error {
	keys := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		keys = value.Content
	}
	for _, key := range keys {
		text := resolved(key).Value
		if isNull(key) || !keySyntax.MatchString(text) {
			return errorAt(key, `invalid key; expected a list such as [KEY, KEY], in ASCII without spaces or "Bearer"`)
		}
		digest := sha256.Sum256([]byte(text))
		if holder := f.byKey[digest]; holder != nil && holder != t {
			return errorAt(key, "another tenant has the same key; give each key to one tenant")
		}
		f.byKey[digest] = t
	}
	return nil
}

func parseWeight(value *yaml.Node) (float64, error) {
	weight, err := strconv.ParseFloat(value.Value, 64)
	if err == nil && weight >= minWeight && weight <= maxWeight {
		return weight, nil
	}
	return 0, errorAt(value, "invalid weight; expected a number from %v to %v, such as 2.5", minWeight, maxWeight)
}

func parsePriority(value *yaml.Node) (queue.Priority, error) {
	priority, known := priorityNames[strings.ToLower(value.Value)]
	if !known {
		return 0, errorAt(value, "invalid priority; expected low, normal or high")
	}
	return priority, nil
}
