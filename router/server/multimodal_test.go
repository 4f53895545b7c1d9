package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

func TestQueryMultimodal(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	list, ids, _ := tokens(16)
	cat := blockhash.ItemHash([]byte("cat"))
	content := blockhash.Content{Tokens: ids, BlockSize: 4, Window: 4, Multimodal: []blockhash.Item{{Block: 1, Hash: cat}, {Block: 2, Hash: cat}}}
	f.fake.hold("1", 0, indexer.Device, 0, content.AppendLocals(nil, blockhash.Seed)...)
	item := func(id string, offset, length int) string {
		return fmt.Sprintf(`{"identifier":%q,"offset":%d,"length":%d}`, id, offset, length)
	}
	for _, c := range []struct {
		items  string
		status int
		text   string
	}{
		{"[" + item("cat", 5, 7) + "]", 200, `"gpu":16`},
		{"[" + item("cat", 5, 7) + ", " + item("dog", 16, 9) + "]", 200, `"gpu":16`},
		{"[" + item("cat", 5, 8) + "]", 200, `"gpu":12`},
		{"[" + item("dog", 5, 7) + "]", 200, `"gpu":4`},
		{"[]", 200, `"gpu":4`},
		{"[" + item("cat", 5, 7) + `],"multimodal":null`, 200, `"gpu":4`},
		{"[" + item("cat", 5, 7) + "," + item("dog", 11, 1) + "]", 422, "item 1: offset 11 is before the end of the previous item (12)"},
		{"[" + item("", 5, 7) + "]", 422, "non-empty `identifier`"},
		{"[" + item("cat", 5, 0) + "]", 422, "`length` above 0"},
		{"[" + item("cat", -1, 1) + "]", 422, "item 0: offset"},
		{`[{"identifier":"cat","length":1}]`, 422, "an `offset`"},
		{`{}`, 422, "an array"},
		{"[" + item("cat", 5, 7) + ",]", 400, "not JSON"},
	} {
		a := f.post("/query", `{"model_name":"m","token_ids":[`+list+`],"multimodal":`+c.items+`}`)
		if a.status != c.status || !strings.Contains(a.body, c.text) {
			t.Errorf("%s: got %d %s, want %d with %s", c.items, a.status, a.body, c.status, c.text)
		}
	}
	var many []string
	for i := range query.MaxMultimodal + 1 {
		many = append(many, item("x", i, 1))
	}
	f.mustPost("/query", `{"model_name":"m","token_ids":[],"multimodal":[`+strings.Join(many, ",")+`]}`, 422)
}
