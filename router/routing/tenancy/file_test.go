package tenancy

import (
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// secret stands where a user might put a key by mistake.
const secret = "sk-S3CR3T"

var invalidFiles = map[string]string{
	"":                          "no tenants",
	"# later\n---\n":            "no tenants",
	"K\n":                       "line 1: expected lines",
	"K: chat\n":                 "line 1: unknown section",
	"tenants:\n  - K\n":         "line 2: expected lines",
	"tenants:\n  a: K\n":        "line 2: expected lines",
	"tenants:\n\ta: K\n":        "line 2: invalid YAML",
	"tenants: {a: *K}":          "invalid YAML",
	"tenants: {K/a: {}}":        "line 1: invalid name",
	"tenants: {K: {keys: K}}":   "name is also a key",
	"tenants:\n K:\n K:\n":      "line 3: the name is on line 2",
	"tenants:\n---\ntenants:\n": "second YAML document",

	"tenants: {a: {K: 1}}":                    "unknown setting",
	"tenants: {a: {weight: K}}":               "invalid weight",
	"tenants: {a: {weight: 0}}":               "invalid weight",
	"tenants: {a: {weight: NaN}}":             "invalid weight",
	"tenants: {a: {priority: K}}":             "invalid priority",
	"tenants: {a: {gateway: K}}":              "invalid value of gateway",
	"tenants: {a: {keys: }}":                  "invalid key",
	"tenants: {a: {keys: [Bearer K]}}":        "invalid key",
	"tenants: {a: {keys: [K\u200b]}}":         "invalid key",
	"tenants: {a: {keys: [[K]]}}":             "invalid key",
	"tenants:\n a:\n  keys: K,b\n":            "line 3: invalid key",
	"tenants: {a: {keys: K},\n b: {keys: K}}": "line 2: another tenant has the same key",
	"objectives: {a: K}":                      "invalid priority",
}

func TestInvalidFileIsExplainedWithoutItsContent(t *testing.T) {
	for text, want := range invalidFiles {
		_, err := ParseFile([]byte(strings.ReplaceAll(text, "K", secret)))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret[:5]) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestFileIsReadAsEditorsSaveIt(t *testing.T) {
	const plain = "tenants:\n  idle:\n  chat:\n    keys:\n      - 0123\n    weight: 2\n    priority: high\n"
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(plain)
	for _, text := range []string{
		plain, wide, "\ufeff" + plain, "---\n" + plain + "---\n", strings.ReplaceAll(plain, "\n", "\r\n"),
		`{"tenants": {"chat": {"keys": ["0123"], "weight": "2.0", "priority": "High"}}}`,
		"tenants: {a: {weight: &w 2}, chat: {keys: 0123, weight: *w, priority: high}}",
	} {
		if got := summary(tenantsOf(t, text).Terms(start, headerOf(bearer("0123")))); got != "chat 2 high" {
			t.Errorf("%q: got %q", text, got)
		}
	}
}

func FuzzParseFile(f *testing.F) {
	f.Add(teams)
	for text := range invalidFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := ParseFile([]byte(strings.ReplaceAll(text, "K", secret)))
		if err != nil {
			if strings.Contains(err.Error(), secret[:5]) {
				t.Fatal(err)
			}
			return
		}
		for name, tenant := range file.byName {
			if !nameSyntax.MatchString(name) || !(tenant.weight >= minWeight && tenant.weight <= maxWeight) || tenant.priority > tenant.limit {
				t.Fatalf("%q: %+v", name, tenant)
			}
		}
		if file.byName[defaultTenant] == nil {
			t.Fatal("no default tenant")
		}
	})
}
