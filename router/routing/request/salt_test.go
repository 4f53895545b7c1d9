package request

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

func TestSaltExtraKey(t *testing.T) {
	const a = "ca978112ca1bbdcafac231b39a23dc4d-" // from sha256sum
	for body, want := range map[string]string{
		` {"b": [1, 2.0],"extra_key":"a","a":"\u00e9"} `:                                     `{"b":[1, 2.0],"a":"\u00e9","cache_salt":"` + a + `","extra_key":"a"}`,
		`{"cache_salt":"x","cache\u005fsalt":"s","extra_key":"a"}`:                           `{"cache_salt":"` + a + `s","extra_key":"a"}`,
		`{"extra_key":"a","extra_key":""}`:                                                   `{"cache_salt":"","extra_key":""}`,
		`{"extra_key":["a",""],"cache_salt":"s"}`:                                            `{"cache_salt":["` + a + `s","s"],"extra_key":["a",""]}`,
		`{"extra_key":"a","cache_salt":["s","t"]}`:                                           `{"cache_salt":["` + a + `s","` + a + `t"],"extra_key":"a"}`,
		`{"parameters":{"extra_key":"a"}}`:                                                   `{"parameters":{"cache_salt":"` + a + `","extra_key":"a"}}`,
		`{"extra_key":["a"],"cache_salt":["s","t"]}`:                                         "",
		`{"extra_key":1}`:                                                                    "",
		`{"extra_key":["a","a"],"cache_salt":"` + strings.Repeat("s", maxSaltBytes/2) + `"}`: "",
	} {
		if got, err := SaltExtraKey([]byte(body)); string(got) != want || (err != nil) != (want == "") {
			t.Errorf("%.100s: got %.200s, %v", body, got, err)
		}
	}
}

// Salting changes nothing else, and a second router changes nothing at all.
func FuzzSaltExtraKey(f *testing.F) {
	f.Add([]byte(`{"a":[1,{"b":"\""}],"extra_key":["a","b"],"parameters":{}}`))
	f.Add([]byte(`null`))
	f.Fuzz(func(t *testing.T, body []byte) {
		once, err := SaltExtraKey(body)
		if err != nil {
			return
		}
		var before, after map[string]json.RawMessage
		if json.Unmarshal(body, &before) != nil || json.Unmarshal(once, &after) != nil {
			t.Fatalf("%s became %s", body, once)
		}
		for _, members := range []map[string]json.RawMessage{before, after} {
			delete(members, "cache_salt")
			delete(members, "parameters")
		}
		if twice, _ := SaltExtraKey(once); !reflect.DeepEqual(before, after) || string(twice) != string(once) {
			t.Fatalf("%s became %s, and then %s", body, once, twice)
		}
	})
}

func TestTenantsShareNoConversationKey(t *testing.T) {
	for _, session := range []string{"", "1"} {
		keys := map[uint64]bool{}
		for _, salt := range []string{`null`, `"a"`, `["b"]`} {
			f, _ := Parse([]byte(`{"text":["hello"],"cache_salt":` + salt + `}`))
			keys[f.Conversation(GeneratePath, session)] = true
		}
		if len(keys) != 3 {
			t.Errorf("session %q: %d keys for three salts", session, len(keys))
		}
	}
}
