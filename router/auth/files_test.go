package auth

import (
	"encoding/base64"
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"
)

// asSaved returns the ways in which editors and shells save two lines.
func asSaved(a, b string) []string {
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(a + "\r\n" + b + "\r\n")
	return []string{
		a + "\n" + b, a + "\r\n" + b + "\r\n", a + "\r" + b + "\r", "\ufeff" + a + "\n" + b + "\n", utf16,
		"# current\n\n  " + a + " \t\n\t# old\n" + b + "\u00a0\n\n",
	}
}

func TestSecretFileFormats(t *testing.T) {
	a, b := strings.Repeat("a", 32), strings.Repeat("b", 16)
	for _, text := range asSaved(a, b+"==") {
		if tokens, err := ParseTokens([]byte(text)); err != nil || !slices.Equal(tokens, []string{a, b + "=="}) {
			t.Errorf("tokens of %q: %q, %v", text, tokens, err)
		}
	}
	for _, text := range asSaved(hex.EncodeToString([]byte(a)), base64.StdEncoding.EncodeToString([]byte(b))) {
		if keys, err := ParseKeys([]byte(text)); err != nil || len(keys) != 2 || string(keys[0]) != a || string(keys[1]) != b {
			t.Errorf("keys of %q: %q, %v", text, keys, err)
		}
	}
	for _, raw := range []string{"#\n\x00\xff56789 123456", "\r\n" + strings.Repeat("\x80", 30)} {
		if keys, err := ParseKeys([]byte(raw)); err != nil || len(keys) != 1 || string(keys[0]) != raw {
			t.Errorf("raw key %q: %q, %v", raw, keys, err)
		}
	}
	for text, want := range map[string]string{
		a + "\nsecret": "line 2 has 6 characters", "Bearer secret" + a: "line 1 is not a token", `"secret` + a + `"`: "no quotes",
		strings.Repeat("secret", 1000): "6000 characters", strings.Repeat("secret"+a+"\n", maxTokens+1): "more than 256",
	} {
		if _, err := ParseTokens([]byte(text)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("want %q: %v", want, err)
		}
	}
	if _, err := ParseKeys([]byte(a + "\nsecret\n")); err == nil || !strings.Contains(err.Error(), "line 2") || strings.Contains(err.Error(), "secret") {
		t.Errorf("a bad second key: %v", err)
	}
}

func TestJoinedAndWrappedFilesAreRefusedByLine(t *testing.T) {
	a := strings.Repeat("a", 32)
	joined := []byte("\ufeff" + a + "\n\ufeff" + a + "\n")
	_, tokens := ParseTokens(joined)
	_, keys := ParseKeys(joined)
	_, certificates := parseCertificates(joined)
	_, pair := parseKeyPair(joined, nil)
	_, engine := parseEngineKey(joined)
	for i, err := range []error{tokens, keys, certificates, pair, engine} {
		if err == nil || !strings.Contains(err.Error(), "line 2 contains the invisible character U+FEFF") {
			t.Errorf("format %d: %v", i, err)
		}
	}
	key := base64.StdEncoding.EncodeToString([]byte(a))
	if _, err := ParseKeys([]byte(key[:32] + "\n" + key[32:])); err == nil || !strings.Contains(err.Error(), "line 2 is not a key") {
		t.Errorf("wrapped base64: %v", err)
	}
}

func FuzzSecretFiles(f *testing.F) {
	for _, text := range asSaved(strings.Repeat("a", 32), strings.Repeat("b", 64)) {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		tokens, _ := ParseTokens(raw)
		if again, err := ParseTokens([]byte(strings.Join(tokens, "\n"))); err != nil || !slices.Equal(again, tokens) {
			t.Errorf("%q became %q: %v", tokens, again, err)
		}
		keys, err := ParseKeys(raw)
		if err == nil && (len(keys) == 0 || len(keys) > maxKeys || slices.ContainsFunc(keys, func(k []byte) bool { return !isKeySize(k) })) {
			t.Errorf("keys %q", keys)
		}
	})
}

func TestSecretFileReload(t *testing.T) {
	path, current := filepath.Join(t.TempDir(), "secret"), ""
	if err := os.WriteFile(path, []byte("first"), 0o600); err != nil {
		t.Fatal(err)
	}
	var files Files
	err := files.Load("--flag", path, func(content []byte) error {
		if len(content) == 0 {
			return ErrNoToken
		}
		current = string(content)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	const deleted = "-"
	for i, step := range []struct {
		file, want     string
		fails, invalid bool // fails only in the step that logs the failure
	}{
		{"first", "first", false, false}, {"sec", "first", false, false}, {"second", "first", false, false}, {"second", "second", false, false},
		{"", "second", false, false}, {"", "second", true, true}, {"", "second", false, true},
		{deleted, "second", true, true}, {deleted, "second", false, true}, {"third", "second", false, true}, {"third", "third", false, false},
		{deleted, "third", true, true}, {"third", "third", false, false},
	} {
		if err := os.RemoveAll(path); err == nil && step.file != deleted {
			_ = os.WriteFile(path, []byte(step.file), 0o600) // a failure shows below
		}
		if _, err := files.list()[0].poll(); current != step.want || (err != nil) != step.fails {
			t.Errorf("step %d: content %q, error %v", i, current, err)
		}
		if fault := files.Faults().Invalid; (fault != "") != step.invalid {
			t.Errorf("step %d: fault %q", i, fault)
		}
	}
}

func TestExpiryNoticeFollowsTheCertificatesPeriod(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, c := range []struct {
		period, left time.Duration
		soon         bool
	}{
		{365 * day, 31 * day, false}, {365 * day, 29 * day, true}, {3650 * day, 31 * day, false}, {365 * day, -day, true},
		{90 * day, 29 * day, false}, {90 * day, 8 * day, true}, {day, 7 * time.Hour, false}, {day, 2 * time.Hour, true},
	} {
		until := now.Add(c.left)
		if got := (validity{from: until.Add(-c.period), until: until}).endsSoon(now); got != c.soon {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
