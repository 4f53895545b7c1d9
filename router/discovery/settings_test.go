package discovery

import (
	"strings"
	"testing"
)

func parseSettings(text string) (settings, error) {
	values := map[string]string{}
	for pair := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(pair, "=")
		values[name] = value
	}
	s, err := builtinSettings.with(values)
	if err != nil {
		return s, err
	}
	return s, s.validate()
}

const static = "model=m block-size=16 "

func TestSettings(t *testing.T) {
	for text, want := range map[string]string{
		"": "",
		static + "events-port=5557 replay-port=5559 ranks=2": "",
		static + "events-port=5557 replay-port=5558 ranks=2": "overlap",
		static + "events-port=5558 replay-port=5557 ranks=2": "overlap",
		static + "events-port=65535 ranks=2":                 "exceed 65535",
		"events-port=5557 replay-port=6557":                  "",
		"events-port=5557 http-port=0":                       "needs model and block-size",
		"events-port=5557 ranks=2":                           "needs model and block-size",
		"replay-port=5558":                                   "need events-port",
		"http-port=0":                                        "both 0",
		"ranks=1025":                                         "1 to 1024",
		"block-size=-1":                                      "invalid block-size",
		"group=":                                             "invalid group",
		"no-full-reports=true":                               "",
		"no-full-reports=yes":                                "expected true or false",
		"modle=m":                                            "unknown setting",
	} {
		if _, err := parseSettings(text); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v, want %q", text, err, want)
		}
	}
}

// Accepted settings give each rank ports of its own.
func FuzzSettings(f *testing.F) {
	f.Add(static + "events-port=5557 replay-port=5559 ranks=2")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := parseSettings(text)
		if err != nil || !s.complete() {
			return
		}
		server, err := new(Discoverer).server(t.Context(), target{ip: "127.0.0.1", settings: s}, s.httpPort)
		ranks := server.ranks
		if err != nil || len(ranks) != int(s.ranks) {
			t.Fatalf("%d ranks, error %v", len(ranks), err)
		}
		used := map[string]bool{}
		for _, r := range ranks {
			for _, endpoint := range []string{r.Endpoint, r.Replay} {
				if used[endpoint] && endpoint != "" {
					t.Fatalf("%s is used twice", endpoint)
				}
				used[endpoint] = true
			}
		}
	})
}
