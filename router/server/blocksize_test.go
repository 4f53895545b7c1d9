package server

import (
	"errors"
	"net/http"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// hashingRig has a client that hashes and one that does not. It records the requests of the first.
type hashingRig struct {
	*fixture
	hashing, plain *client.Client
	old            bool // the node ignores api.BlockSizeHeader, as those before version 0.9 do
	paths          []string
	bytes          int64 // of the latest body
	hashed         int   // prompts
}

func newHashingRig(t *testing.T, cfg Config, blockSize string) *hashingRig {
	r := &hashingRig{fixture: setup(t, cfg)}
	r.restart(blockSize)
	r.plain, _ = client.NewWithOptions("node", client.Options{Handler: r.router.Handler()})
	r.hashing, _ = client.NewWithOptions("node", client.Options{
		Handler: r,
		HashBlocks: func(q client.Query, size int) []uint64 {
			r.hashed++
			return prompthash.Blocks(q, size)
		},
	})
	return r
}

func (r *hashingRig) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.paths = append(r.paths, req.URL.Path)
	r.bytes = req.ContentLength
	if r.old {
		req.Header.Del(api.BlockSizeHeader)
		defer w.Header().Del(api.BlockSizeHeader)
	}
	r.router.Handler().ServeHTTP(w, req)
}

// restart replaces the only worker, and with it the index group.
func (r *hashingRig) restart(blockSize string) {
	r.post("/unregister", `{"instance_id":1,"model_name":"m"}`)
	r.mustPost("/register", `{"instance_id":1,"endpoint":"tcp://127.0.0.1:5557","model_name":"m","block_size":`+blockSize+`}`, 201)
}

// want requires that both clients get the score, and that the hashing one uses these routes.
func (r *hashingRig) want(q client.Query, score uint64, paths ...string) {
	r.t.Helper()
	q.Model = "m"
	r.paths = nil
	got, err := r.hashing.Query(r.t.Context(), q)
	expected, plainErr := r.plain.Query(r.t.Context(), q)
	if err := errors.Join(err, plainErr); err != nil {
		r.t.Fatal(err)
	}
	if !reflect.DeepEqual(got, expected) || got.Instances["1"].GPU != score || !slices.Equal(r.paths, paths) {
		r.t.Fatalf("%v gave %+v; want %v, %d tokens and %+v", r.paths, got, paths, score, expected)
	}
}

func countingTokens(n int) []uint32 {
	tokens := make([]uint32, n)
	for i := range tokens {
		tokens[i] = uint32(i)
	}
	return tokens
}

const byTokens, byHashes = "/query", "/query_by_hash"

func TestHashesScoreAsTokensDo(t *testing.T) {
	r := newHashingRig(t, Config{}, "4")
	tokens := countingTokens(23)
	r.want(client.Query{Tokens: tokens}, 0, byTokens)
	for _, q := range []client.Query{
		{Tokens: tokens},
		{Tokens: tokens, Lora: "adapter"},
		{Tokens: tokens, Salt: "salt", TopK: 1},
		{Tokens: tokens, Lora: "adapter", Salt: "salt", Multimodal: []client.Media{{Identifier: "a", Offset: 2, Length: 5}, {Identifier: "b", Offset: 7, Length: 99}}},
	} {
		r.want(q, 0, byHashes)
		r.fake.hold("1", 0, indexer.Device, 0, prompthash.Blocks(q, 4)...)
		r.want(q, 20, byHashes)
	}
	r.want(client.Query{Tokens: tokens[:3]}, 0, byTokens)

	overlapping := []client.Media{{Identifier: "a", Offset: 2, Length: 5}, {Identifier: "b", Offset: 3, Length: 1}}
	if _, err := r.hashing.Query(t.Context(), client.Query{Model: "m", Tokens: tokens, Multimodal: overlapping}); !errors.Is(err, client.ErrBadRequest) {
		t.Errorf("overlapping images: %v", err)
	}
}

func TestALongPromptTakesAnEighthAndIsHashedOnce(t *testing.T) {
	r := newHashingRig(t, Config{}, "16")
	q := client.Query{Tokens: countingTokens(100_000)}
	r.want(q, 0, byTokens)
	r.want(q, 0, byHashes)
	if r.bytes > 4*100_000/8+100 || r.hashed != 1 {
		t.Errorf("%d bytes, hashed %d times", r.bytes, r.hashed)
	}

	q.Hashed = client.Blocks{Size: 16, Hashes: prompthash.Blocks(q, 16)}
	r.fake.hold("1", 0, indexer.Device, 0, q.Hashed.Hashes[:4]...)
	q.Tokens = q.Tokens[:63]
	r.want(q, 48, byHashes)
	if r.hashed != 1 {
		t.Error("the caller's hashes were not used")
	}
	q.Hashed = client.Blocks{Size: 8, Hashes: prompthash.Blocks(q, 8)}
	r.want(q, 48, byHashes)
}

func TestSmallBlocksAreSentAsTokens(t *testing.T) {
	r := newHashingRig(t, Config{}, "2")
	for range 2 {
		r.want(client.Query{Tokens: countingTokens(8)}, 0, byTokens)
	}
}

func TestOutdatedHashesGiveNoScore(t *testing.T) {
	tokens := countingTokens(17)
	hold := func(r *hashingRig, size, window int) {
		r.fake.hold("1", 0, indexer.Device, 0, blockhash.Content{Tokens: tokens, BlockSize: size, Window: window}.AppendLocals(nil, blockhash.Seed)...)
	}
	resize := func(r *hashingRig) {
		r.restart("8")
		hold(r, 8, 8)
	}
	for name, c := range map[string]struct {
		change func(*hashingRig)
		later  string
	}{
		"another block size": {resize, byHashes},
		"an old node behind the same address": {func(r *hashingRig) {
			resize(r)
			r.old = true
		}, byTokens},
		"look-ahead": {func(r *hashingRig) {
			group, _ := r.fake.rank("1", 0)
			r.fake.bigram = map[uint32]bool{group.ID: true}
			hold(r, 4, 5)
		}, byTokens},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newHashingRig(t, Config{}, "4")
				q := client.Query{Tokens: tokens}
				r.want(q, 0, byTokens)
				r.want(q, 0, byHashes)
				c.change(r)
				r.want(q, 16, byHashes, byTokens)
				r.want(q, 16, byTokens)
				time.Sleep(time.Minute)
				r.want(q, 16, c.later)
			})
		})
	}
}

func TestNoWantedPromptIsMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wanted := false
		var last []uint32
		cfg := Config{OnPrompt: func(_ uint32, tokens []uint32, _, _ string) { last = slices.Clone(tokens) }}
		q := client.Query{Model: "m", Tokens: countingTokens(8)}
		r := newHashingRig(t, cfg, "4")
		r.want(q, 0, byTokens)
		r.want(q, 0, byTokens) // without WantsPrompts

		cfg.WantsPrompts = func(uint32) bool { return wanted }
		r = newHashingRig(t, cfg, "4")
		for range 2 {
			r.want(q, 0, byTokens)
			r.want(q, 0, byHashes)
			wanted = true
			last = nil
			if _, err := r.hashing.Query(t.Context(), q); err != nil || !slices.Equal(last, q.Tokens) {
				t.Fatalf("the node saw %v; error %v", last, err)
			}
			time.Sleep(time.Minute)
			r.want(q, 0, byTokens)
			wanted = false
		}
	})
}
