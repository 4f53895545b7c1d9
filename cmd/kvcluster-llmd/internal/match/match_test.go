package match

import (
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

func TestRanksAndTiers(t *testing.T) {
	f := open(t, serve(t, newNode()))
	want := []Match{{BlockSize: 4, Total: 12, GPU: 2, CPU: 7, Disk: 12, Host: 7, Storage: 12}, {BlockSize: 4, Total: 12}, {BlockSize: 4, Total: 12, GPU: 2, CPU: 2, Disk: 2}, {BlockSize: 4, Total: 12}}
	for range 2 { // the second response has no rank table
		if got := f.match(request(50), a, b, c, Address{"10.0.0.9", "8000"}).Matches; !slices.Equal(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	if m := want[0]; m.Weighted() != 2+4+3 || !maps.Equal(m.Tiers(), map[string]int{"gpu": 2, "cpu": 7, "storage": 12}) {
		t.Errorf("weighted %d, tiers %v", m.Weighted(), m.Tiers())
	}
	if got := want[2].Tiers(); !maps.Equal(got, map[string]int{"gpu": 2}) {
		t.Errorf("device blocks count as offloaded: %v", got)
	}
	f.expect("unregistered_endpoints", "", 1)
	f.expect("queries_total", complete, 2)
}

func TestPrefixesGiveOwnTiersAndPendingBlocks(t *testing.T) {
	n := newNode()
	n.scores.Runs = []api.Run{{End: 1, Tiers: api.Tiers{GPU: 8, CPU: 28, Disk: 28}}, {First: 1, End: 2, Tiers: api.Tiers{GPU: 8, CPU: 8, Disk: 8}}, {First: 3, End: 4}}
	n.scores.Prefixes = []api.Prefixes{{FullAttention: 8, External: 4}, {FullAttention: 40, CPU: 8}, {FullAttention: 32}}
	got := open(t, serve(t, n)).match(request(50), a, b, c).Matches
	for i, want := range []struct {
		name     string
		weighted int
		tiers    map[string]int
	}{
		{"host blocks that do not begin at the root", 2 + 4, map[string]int{"gpu": 2, "storage": 1}},
		{"blocks after the last checkpoint", 2 + 4, map[string]int{"gpu": 2, "cpu": 2}},
		{"one of two ranks, without a checkpoint", 2, map[string]int{}},
	} {
		if m := got[i]; m.Weighted() != want.weighted || !maps.Equal(m.Tiers(), want.tiers) {
			t.Errorf("%s: %+v, weighted %d, tiers %v", want.name, m, m.Weighted(), m.Tiers())
		}
	}
}

func TestCreditOnAHybridModelIsNoHit(t *testing.T) {
	n := newNode()
	n.scores.Runs = []api.Run{{End: 1}}
	n.scores.Prefixes = []api.Prefixes{{FullAttention: 4}}
	f := open(t, serve(t, n))
	f.Routed(f.match(request(40), a), a)
	f.expect("cached_tokens_total", "", 0)
	if m := f.match(request(60), a).Matches[0]; m.Weighted() != 5 || len(m.Tiers()) != 0 || m.Disk != 0 {
		t.Errorf("%+v", m)
	}
}

func TestQueryNamesAdapterSaltAndImages(t *testing.T) {
	n := newNode()
	for i := range n.workers {
		n.workers[i].Group = "pool"
	}
	cfg := serve(t, n)
	cfg.Group, cfg.Aliases = "pool", []string{"alias"}
	f, p := open(t, cfg), prompt(8)
	p.Media = []client.Media{{Identifier: "cat", Offset: 1, Length: 5}}
	for name, adapter := range map[string]string{"m": "", "alias": "", "sql": "sql", "m:sql": "sql"} {
		f.match(Request{Model: name, Salt: "tenant", Prompts: []Prompt{p}}, a, c)
		want := []client.Query{{Model: "m", Group: "pool", Lora: adapter, Salt: "tenant", Tokens: p.Tokens, Multimodal: p.Media, Prefixes: true}}
		if got := n.takeQueries(); !reflect.DeepEqual(got, want) {
			t.Errorf("model %q: got %+v, want %+v", name, got, want)
		}
	}
}

func TestAnotherBaseModelIsNoAdapter(t *testing.T) {
	n := newNode()
	n.workers[1].Model = "other"
	got := open(t, serve(t, n)).match(request(50), c, a).Matches
	if queries := n.takeQueries(); len(queries) != 1 || queries[0].Model != "m" || got[0].Disk != 0 || got[1].Disk != 12 {
		t.Errorf("queries %+v, matches %+v", queries, got)
	}
}

func TestANameOfSeveralModelsCountsOnceUnderTheChosenOne(t *testing.T) {
	n := newNode()
	n.workers[1].Model = "other"
	f := open(t, serve(t, n))
	r := request(50)
	r.Model = "sql"
	result := f.match(r, a, c)
	if queries := n.takeQueries(); len(queries) != 2 || !queries[0].Uncounted || !queries[1].Uncounted {
		t.Fatalf("before the choice: %+v", queries)
	}
	f.Routed(result, c)
	f.Routed(result, a)
	var queries []client.Query
	for deadline := time.Now().Add(time.Minute); len(queries) == 0 && time.Now().Before(deadline); {
		time.Sleep(50 * time.Millisecond)
		queries = n.takeQueries()
	}
	hashes := prompthash.Blocks(client.Query{Lora: "sql", Tokens: r.Prompts[0].Tokens}, blockSize)
	if want := []client.Query{{Model: "other", Hashes: hashes, TopK: 1}}; !reflect.DeepEqual(queries, want) {
		t.Errorf("got %+v, want %+v", queries, want)
	}
}

func TestBatchesAddUpAndShortPromptsSendNothing(t *testing.T) {
	n := newNode()
	f := open(t, serve(t, n))
	batch := Request{Model: "m", Prompts: slices.Repeat([]Prompt{prompt(50)}, maxPrompts+1)}
	if m := f.match(batch, a).Matches[0]; m.Total != 12*(maxPrompts+1) || m.Disk != 12*maxPrompts || len(n.takeQueries()) != maxPrompts {
		t.Errorf("batch: %+v", m)
	}
	for _, r := range []Request{request(blockSize - 1), {Model: "m"}} {
		if m := f.match(r, a).Matches[0]; m != (Match{BlockSize: blockSize, Total: 1}) || len(n.takeQueries()) != 0 {
			t.Errorf("%+v: %+v", r, m)
		}
	}
}

func TestANewPodReplacesADrainedOneAtItsAddress(t *testing.T) {
	n := newNode()
	f := open(t, serve(t, n))
	old, successor := n.workers[0], worker("z", "m", "http://10.0.0.1:8000")
	old.Draining = true
	table := api.NewRankTable([]api.RankID{{Instance: "x"}, {Instance: "x", Rank: 1}, {Instance: "y"}, {Instance: "z"}})
	for _, workers := range [][]api.Worker{{old, successor}, {successor, old}} {
		n.change(func() { n.workers = workers })
		f.refresh(t.Context())
		if m := f.match(request(50), a).Matches[0]; m.Disk != 0 {
			t.Errorf("before the successor is in the rank table: %+v", m)
		}
	}
	n.change(func() { n.scores.Table = table })
	if m := f.match(request(50), a).Matches[0]; m.Disk != 4 {
		t.Errorf("with the new rank table: %+v", m)
	}
}

func TestCreditCoversTheSharedPrefixOfOneNamespace(t *testing.T) {
	cfg := serve(t, newNode())
	f := open(t, cfg)
	f.Routed(f.match(request(40), a, b), b)
	f.expect("routed_tokens_total", "", 40)
	f.expect("cached_tokens_total", "", 0)
	for name, test := range map[string]struct {
		edit func(*Request)
		want int
	}{
		"longer":  {func(*Request) {}, 10},
		"edited":  {func(r *Request) { r.Prompts[0].Tokens[13] = 0 }, 3},
		"image":   {func(r *Request) { r.Prompts[0].Media = []client.Media{{Identifier: "cat", Offset: 9, Length: 2}} }, 2},
		"salt":    {func(r *Request) { r.Salt = "tenant" }, 0},
		"adapter": {func(r *Request) { r.Model = "sql" }, 0},
	} {
		r := request(60)
		test.edit(&r)
		if got := f.match(r, a, b).Matches; got[0].Credited != 0 || got[1].Weighted() != test.want || got[1].Tiers()["speculative"] != test.want || got[1].Disk != 0 {
			t.Errorf("%s: %+v, want a credit of %d for the second only", name, got, test.want)
		}
	}
	cfg.Credit = 0
	f = open(t, cfg)
	f.Routed(f.match(request(40), b), b)
	if m := f.match(request(40), b).Matches[0]; m.Credited != 0 {
		t.Errorf("without credit: %+v", m)
	}
}

func TestCreditExpiresAndIsBounded(t *testing.T) {
	var l routedPrompts
	now := time.Now()
	later := now.Add(time.Second)
	l.add(credit{a, chain{1, 2}, later}, now)
	if before, after := l.match(chain{1, 2}, now), l.match(chain{1, 2}, later); before[a] != 2 || len(after) != 0 {
		t.Errorf("%v before expiry, %v after", before, after)
	}
	for range maxCredits + 1 {
		l.add(credit{b, chain{3}, later}, now)
	}
	if len(l.credits) != maxCredits || l.blocks != maxCredits {
		t.Errorf("%d credits of %d blocks", len(l.credits), l.blocks)
	}
	l.add(credit{b, make(chain, maxCreditedBlocks), later}, now)
	if len(l.credits) != 1 {
		t.Errorf("%d credits beside the longest prompt", len(l.credits))
	}
}
