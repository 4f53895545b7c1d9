package server

import (
	"encoding/binary"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func packed(fields, integers string) string {
	return string(binary.LittleEndian.AppendUint32(nil, uint32(len(fields)))) + fields + integers
}

func TestClientPacksQueriesAfterTheFirst(t *testing.T) {
	tokens := []uint32{1, 2, 3, math.MaxUint32, 5, 6, 7, 8, 9}
	hashes := blockhash.AppendTokens(nil, tokens, 4, blockhash.NamespaceSeed("adapter", ""))
	var healed []uint32
	f := setup(t, Config{OnPrompt: func(_ uint32, tokens []uint32, _, _ string) { healed = slices.Clone(tokens) }})
	f.register("1", 0)
	f.register("2", 0)
	f.fake.hold("1", 0, indexer.Device, 0, hashes...)
	f.fake.hold("2", 0, indexer.Device, 0, hashes[0])
	types := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.router.Handler().ServeHTTP(w, r)
		types <- r.Header.Get("Content-Type")
	}))
	defer server.Close()
	for _, q := range []client.Query{{Model: "m", Tokens: tokens, Lora: "adapter", TopK: 1}, {Model: "m", Hashes: hashes, Candidates: []api.ID{"1"}}} {
		c, err := client.New(server.URL, time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"application/json", api.PackedQuery} {
			healed = nil
			s, err := c.Query(t.Context(), q)
			if sent := <-types; err != nil || sent != want || len(s.Instances) != 1 || s.Instances["1"].GPU != 8 || !slices.Equal(healed, q.Tokens) {
				t.Errorf("%+v as %s, want %s: %+v, %v; healing got %v", q, sent, want, s, err, healed)
			}
		}
	}
}

func TestBadPackedBodies(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	const fields = `{"model_name":"m"}`
	for _, c := range []struct {
		path, body string
		status     int
		text       string
	}{
		{"/query", packed(fields, ""), 200, `"instances":{}`},
		{"/query", "", 400, "ends within its JSON object"},
		{"/query", fields, 400, "ends within its JSON object"},
		{"/query", packed(fields, "12345"), 400, "integers of 4 bytes"},
		{"/query_by_hash", packed(fields, "1234"), 400, "integers of 8 bytes"},
		{"/query", packed("{", "1234"), 400, "not JSON"},
		{"/query", packed("{}", "1234"), 422, "model_name"},
		{"/query", packed(fields, strings.Repeat("1", MaxQueryBody)), 413, "limit"},
		{"/explain", packed(fields, "1234"), 415, "application/json"},
		{"/register", packed(fields, ""), 415, "application/json"},
	} {
		if a := f.do("POST", c.path, api.PackedQuery, c.body); a.status != c.status || !strings.Contains(a.body, c.text) {
			t.Errorf("%s %.40q: %d %s, want %d with %q", c.path, c.body, a.status, a.body, c.status, c.text)
		}
	}
}

func TestPackedHashesAtAnyAlignment(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.fake.hold("1", 0, indexer.Device, 0, 7, 8)
	hashes, _ := binary.Append(nil, binary.LittleEndian, []uint64{7, 8, 9})
	for spaces := range 8 {
		for kind, body := range map[string]string{
			api.PackedQuery:    packed(`{"model_name":"m"}`+strings.Repeat(" ", spaces), string(hashes)),
			"application/json": `{"block_hashes":[7,8,9,10,11,12],"model_name":"m"}`, // reuses the memory
		} {
			r, w := httptest.NewRequest(http.MethodPost, "/query_by_hash", strings.NewReader(body)), httptest.NewRecorder()
			r.Header.Set("Content-Type", kind)
			if f.router.Handler().ServeHTTP(w, r); !strings.Contains(w.Body.String(), `"longest_matched":8`) {
				t.Errorf("%s after %d spaces: %s", kind, spaces, w.Body)
			}
		}
	}
}
