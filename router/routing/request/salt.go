package request

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// maxSaltBytes bounds what the salts of a batch add to its body.
const maxSaltBytes = 1 << 20

var (
	errSaltType  = errors.New("extra_key and cache_salt must be strings, or equally long lists of strings")
	errSaltBytes = errors.New("the batch has too many keys")
)

// Salt returns the cache_salt of the first prompt.
func (f Fields) Salt() string { return strings.Clone(ofFirstPrompt(f["cache_salt"]).Str) }

// SaltExtraKey returns a copy of a JSON object whose cache_salt begins with a digest of its
// extra_key. All other members keep their order and their text.
func SaltExtraKey(body []byte) ([]byte, error) {
	f, err := Parse(body)
	if err != nil {
		return nil, err
	}
	if len(f) == 0 {
		return body, nil
	}
	changed, err := f.salted()
	if err != nil {
		return nil, err
	}
	if parameters := f["parameters"]; parameters.IsObject() { // SGLang's /vertex_generate
		inner, err := Parse(bytesOf(parameters.Raw))
		if err != nil {
			return nil, err
		}
		innerChanged, err := inner.salted()
		if err != nil {
			return nil, err
		}
		changed["parameters"] = string(withMembers(parameters.Raw, innerChanged))
	}
	return withMembers(strings.TrimSpace(stringOf(body)), changed), nil
}

// salted returns the members to set, as JSON. It sets extra_key too, because parsers differ in
// which of two equal keys they take.
func (f Fields) salted() (map[string]string, error) {
	key := f["extra_key"]
	salt := f["cache_salt"]
	if !key.Exists() {
		return map[string]string{}, nil
	}
	keys, err := stringsOf(key)
	if err != nil {
		return nil, err
	}
	salts, err := stringsOf(salt)
	if err != nil {
		return nil, err
	}
	if key.IsArray() && salt.IsArray() && len(keys) != len(salts) {
		return nil, errSaltType
	}
	for i, key := range keys {
		keys[i] = saltPrefix(key)
	}
	var joined []string
	size := 0
	for i := range max(len(keys), len(salts)) {
		prefix := keys[i%len(keys)]
		// A second router on the way must not change the salt again.
		joined = append(joined, quote(prefix+strings.TrimPrefix(salts[i%len(salts)], prefix)))
		size += len(joined[i])
		if size > maxSaltBytes {
			return nil, errSaltBytes
		}
	}
	value := strings.Join(joined, ",")
	if key.IsArray() || salt.IsArray() {
		value = "[" + value + "]"
	}
	return map[string]string{"extra_key": key.Raw, "cache_salt": value}, nil
}

// saltPrefix keeps the key itself out of the engine's events.
func saltPrefix(key string) string {
	if key == "" {
		return ""
	}
	digest := sha256.Sum256([]byte(key))
	return hex.EncodeToString(digest[:16]) + "-"
}

// stringsOf returns a string or a list of strings as a list of at least one. A missing value counts as the empty
// string.
func stringsOf(value gjson.Result) (texts []string, err error) {
	if value.Type == gjson.Null || value.Type == gjson.String {
		return []string{value.Str}, nil
	}
	if !value.IsArray() {
		return nil, errSaltType
	}
	value.ForEach(func(_, item gjson.Result) bool {
		texts = append(texts, item.Str)
		if item.Type != gjson.String {
			err = errSaltType
		} else if len(texts) > maxSamples {
			err = errSaltBytes
		}
		return err == nil
	})
	if len(texts) == 0 {
		return nil, errSaltType
	}
	return texts, err
}

// WithMembers returns a copy of a request with some top-level members replaced or added. Their values are JSON. The
// result is nil unless the body is a JSON object.
func WithMembers(body []byte, members map[string]string) []byte {
	if f, _ := Parse(body); len(f) == 0 {
		return nil
	}
	return withMembers(strings.TrimSpace(stringOf(body)), members)
}

// removed is the value of a member that withMembers leaves out.
const removed = ""

// withMembers returns a valid JSON object with some members removed, or replaced or added at its end.
func withMembers(object string, members map[string]string) []byte {
	size := len(object)
	for name, value := range members {
		size += len(`,"":`) + len(name) + len(value)
	}
	out := append(make([]byte, 0, size), '{')
	add := func(key, value string) {
		if len(out) > 1 {
			out = append(out, ',')
		}
		out = append(out, key...)
		out = append(out, ':')
		out = append(out, value...)
	}
	eachItem(object, func(key, from string) string {
		value, rest := cutValue(from)
		if _, replaced := members[gjson.Parse(key).Str]; !replaced {
			add(key, value)
		}
		return rest
	})
	for _, name := range slices.Sorted(maps.Keys(members)) {
		if members[name] != removed {
			add(quote(name), members[name])
		}
	}
	return append(out, '}')
}
