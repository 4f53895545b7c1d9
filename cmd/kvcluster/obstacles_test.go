package main

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// A source of events, which a lower role can register, must not keep an engine out.
func TestAServingURLReplacesConflicts(t *testing.T) {
	cleanEnvironment(t)
	sockets := t.TempDir()
	rank := func(id string, rank int, model string, blockSize int, more string) string {
		return fmt.Sprintf(`{"instance_id":%q,"dp_rank":%d,"model_name":%q,"block_size":%d,"endpoint":"ipc://%s/%[1]s%[2]d"%[6]s}`, id, rank, model, blockSize, sockets, more)
	}
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	url := fmt.Sprintf(`,"serving_url":%q`, server.URL)
	engine := rank("e", 0, "m", 16, url)
	for name, c := range map[string]struct {
		before []string
		engine string
		status int
		after  string // the ranks; those with a serving URL have a *
	}{
		"its ID":                  {[]string{rank("e", 0, "m", 16, ""), rank("e", 1, "m", 16, ""), rank("s", 0, "m", 16, "")}, engine, 201, "e/0* e/1 s/0"},
		"its ID in another model": {[]string{rank("e", 1, "x", 16, ""), rank("s", 0, "x", 16, "")}, engine, 201, "e/0* s/0"},
		"another block size":      {[]string{rank("e", 0, "x", 4, ""), rank("s", 0, "m", 4, ""), rank("t", 0, "m", 4, "")}, engine, 201, "e/0*"},
		"another pool":            {[]string{rank("e", 1, "m", 16, `,"pool":"a"`)}, rank("e", 0, "m", 16, url+`,"pool":"b"`), 201, "e/0*"},
		"a serving URL too":       {[]string{rank("s", 0, "m", 4, ""), rank("t", 0, "m", 4, url)}, engine, 409, "s/0 t/0*"},
		"itself":                  {[]string{engine}, engine, 409, "e/0*"},
		"no serving URL":          {[]string{rank("s", 0, "m", 4, "")}, rank("e", 0, "m", 16, ""), 409, "s/0"},
	} {
		t.Run(name, func(t *testing.T) {
			node := serve(t)
			register := func(body string, want int) {
				t.Helper()
				response, err := http.Post(node+"/register", "application/json", strings.NewReader(body))
				if err != nil {
					t.Fatal(err)
				}
				response.Body.Close()
				if response.StatusCode != want {
					t.Errorf("%s: HTTP %d, want %d", body, response.StatusCode, want)
				}
			}
			for _, body := range c.before {
				register(body, 201)
			}
			register(c.engine, c.status)
			var ranks []string
			for _, w := range parsed[[]api.Worker](t, bodyOf(t, node+"/workers")) {
				for _, number := range slices.Sorted(maps.Keys(w.Listeners)) {
					text := string(w.Instance) + "/" + number
					if w.Listeners[number].ServingURL != "" {
						text += "*"
					}
					ranks = append(ranks, text)
				}
			}
			if got := strings.Join(ranks, " "); got != c.after {
				t.Errorf("ranks %q, want %q", got, c.after)
			}
		})
	}
}
