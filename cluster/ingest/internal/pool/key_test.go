package pool

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/engine/enginehash"
)

const (
	digest     = "1111111111111111" + "0123456789abcdef0123456789abcdef" + "2222222222222222"
	sglangHash = 0x1111111111111111
	vllmHash   = 0x2222222222222222
)

func newInventory(cfg Config) *Inventory {
	cfg.Room = &Room{Limit: func() int64 { return 1 << 30 }}
	return NewInventory(cfg)
}

// keys expands patterns, in which # stands for the digest.
func keys(patterns string) []string { return strings.Fields(strings.ReplaceAll(patterns, "#", digest)) }

// blocks has all the objects of one block of the model org/m, in each form.
var blocks = map[string]string{
	"vLLM 0.36":        "m@tp_rank:0@pcp0@dcp0@layers:0-32@group:0@# m@tp_rank:1@pcp0@dcp0@layers:0-32@group:0@#",
	"stages":           "m@tp_rank:0@pcp0@dcp0@layers:0-16@group:0@# m@tp_rank:0@pcp0@dcp0@layers:16-32@group:0@#",
	"groups":           "p:v1@m@tp_rank:0@pcp0@dcp0@pp_rank:0@group:0@# p:v1@m@tp_rank:0@pcp0@dcp0@pp_rank:0@group:1@#",
	"without groups":   "m@tp_rank:0@pcp0@dcp0@pp_rank:0@# m@tp_rank:1@pcp0@dcp1@pp_rank:0@#",
	"rank-local":       "m@store_format:rank_local_LBHNC@tp_rank:0@pcp0@dcp0@layers:0-2@group:0@#",
	"shared by sizes":  "m@store_tp:1@store_format:attention_head_major@store_schema:ab@tp_rank:0@pcp0@dcp0@layers:0-2@group:0@# m@store_tp:1@store_format:mamba_state@store_schema:cd@tp_rank:0@pcp0@dcp0@layers:0-2@group:1@#",
	"Ascend":           "m@pcp0@dcp0@head_or_tp_rank:0@pp_rank:0@# m@pcp0@dcp0@head_or_tp_rank:1@pp_rank:0@#",
	"later Ascend":     "m@dcp:0@head_or_tp_rank:0@pp_rank:0@group:0@cache_role:kv@cache_family:default@#",
	"only a name":      "m@#",
	"SGLang 1.0.1":     "org-m_#_0_k org-m_#_0_v org-m_#_1_k org-m_#_1_v",
	"SGLang, no model": "#_0_k #_0_v",
	"SGLang, tag":      "a_b_org-m_#_0_0_k a_b_org-m_#_0_0_v a_b_org-m_#_0_1_k a_b_org-m_#_0_1_v",
	"SGLang, MLA":      "org-m_#__k",
	"SGLang, stages":   "org-m_#_0_k org-m_#_1_k",
	"SGLang, context":  "org-m_tp2_dcp2_page64_pp1_cp1_#_dcp0_cp0_k org-m_tp2_dcp2_page64_pp1_cp1_#_dcp1_cp0_k",
	"SGLang, indexer":  "org-m_#__k org-m_#__indexer org-m_#__draft_k",
	"SGLang, Mamba":    "org-m_#_0_k org-m_#_0_v org-m_#_0_temporal org-m_#_0_conv_0",
	"SGLang, unified":  "org-m_#_ukv1-0123456789abcdef_L0-32_H0 org-m_#_ukv1-0123456789abcdef_L0-32_H1",
}

func store(t *testing.T, inv *Inventory, keys ...string) (hash uint64) {
	t.Helper()
	for _, key := range keys {
		o := inv.Identify("default", []byte(key))
		if _, ok := inv.Store(o, indexer.Host); !ok && o.Verdict != Ignored {
			t.Fatalf("%s has the verdict %d", key, o.Verdict)
		}
		hash = o.Hash
	}
	return hash
}

func TestBlockNeedsEveryObject(t *testing.T) {
	for name, patterns := range blocks {
		for _, parts := range []int{0, len(keys(patterns))} {
			t.Run(fmt.Sprint(name, "/", parts), func(t *testing.T) {
				inv := newInventory(Config{Model: "org/m", Parts: parts})
				want := uint64(vllmHash)
				if strings.HasPrefix(name, "SGLang") {
					want = sglangHash
				}
				if hash := store(t, inv, keys(patterns)...); hash != want {
					t.Fatalf("hash %x", hash)
				}
				for _, key := range keys(patterns) {
					if c := inv.Remove(inv.Identify("", []byte(key)), indexer.Host); c != (Change{Before: indexer.Host.Mask()}) {
						t.Errorf("removing %s: %+v", key, c)
					}
					store(t, inv, key)
				}
			})
		}
	}
}

func TestSomePartsProveOthers(t *testing.T) {
	for _, patterns := range []string{
		"m@tp_rank:1@pcp0@dcp0@layers:0-32@group:0@#",
		"m@tp_rank:0@pcp0@dcp0@layers:16-32@group:0@#",
		"m@tp_rank:0@pcp0@dcp0@pp_rank:1@#",
		"m_#_0_k",
		"m_#_1_k m_#_1_v",
		"m_#_0_k m_#_0_v m_#_1_v",
		// Parts of different layouts do not add up.
		"m@store_format:a@tp_rank:1@pcp0@dcp0@layers:0-2@group:0@# m@store_format:b@tp_rank:2@pcp0@dcp0@layers:0-2@group:0@#",
	} {
		inv := newInventory(Config{Model: "m"})
		if tiers := inv.Tiers(store(t, inv, keys(patterns)...)); tiers != 0 {
			t.Errorf("%s is loadable", patterns)
		}
	}
}

func TestUnknownForms(t *testing.T) {
	for _, key := range keys(`weights/layer.0 # tp_rank:0@# m@ep_rank:1@tp_rank:0@# m@tp_rank:0@layer_id:3@# m@tp_rank:0@#x m@tp_rank:0@abc
		m_# m_#_0_q m_#_k_0 m_#0_0_k m@2@0@#@bfloat16 -1 0x`) {
		if o := newInventory(Config{Model: "m"}).Identify("", []byte(key)); o.Verdict != Unknown {
			t.Errorf("%s has the verdict %d", key, o.Verdict)
		}
	}
}

func TestWhichNameCounts(t *testing.T) {
	const part = "@tp_rank:0@pcp0@dcp0@layers:0-1@group:0@#"
	for _, c := range []struct {
		cfg    Config
		fleet  Fleet
		stored string
		want   bool
	}{
		{Config{Model: "org/M"}, Fleet{HasEngines: true}, "m" + part, true},
		{Config{Model: "alias"}, Fleet{}, "m" + part, true},
		{Config{Model: "alias"}, Fleet{HasEngines: true}, "m" + part, false},
		{Config{Model: "alias"}, Fleet{Models: []string{"org/m"}}, "m" + part, false},
		{Config{Model: "alias"}, Fleet{KeyNames: []string{"m"}}, "m" + part, false},
		{Config{Model: "m"}, Fleet{}, "a@m" + part + " b@m" + part, false},
		{Config{Model: "m", KeyName: "b@m"}, Fleet{}, "a@m" + part + " b@m" + part, true},
		{Config{Model: "m", KeyName: "b@m"}, Fleet{}, "a@m" + part + " m" + part, false},
		{Config{Model: "m"}, Fleet{HasEngines: true}, "chat_m_#__k", true},
		{Config{Model: "m"}, Fleet{Models: []string{"chat_m"}}, "chat_m_#__k", false},
	} {
		inv := newInventory(c.cfg)
		inv.Follow(c.fleet)
		store(t, inv, keys(c.stored)...)
		if got := inv.Tiers(vllmHash)|inv.Tiers(sglangHash) != 0; got != c.want {
			t.Errorf("%+v: loadable is %v", c, got)
		}
	}
}

func TestTenantsAreApart(t *testing.T) {
	key := []byte(keys("m@#")[0])
	inv := newInventory(Config{Model: "m", KeyName: "blue::m"})
	for _, tenant := range []string{"red", "blue"} {
		if c, _ := inv.Store(inv.Identify(tenant, key), indexer.Host); (c.After != 0) != (tenant == "blue") {
			t.Errorf("%s: %+v", tenant, c)
		}
	}
	for _, doubted := range []bool{false, true} { // the master lists only the default tenant
		inv.BeginListing(doubted)
		inv.EndListing(true)
		if inv.Settle(1 << 30); (inv.Tiers(vllmHash) == 0) != doubted {
			t.Errorf("doubted %v: tiers %v", doubted, inv.Tiers(vllmHash))
		}
	}
}

// The list is Mooncake 0.3.14's, after vLLM 0.36 and SGLang 1.0.1 have stored the tokens 1 to 64 in blocks of 16.
func TestRecordedKeys(t *testing.T) {
	list, err := os.ReadFile("testdata/keys-0.3.14.txt")
	if err != nil {
		t.Fatal(err)
	}
	var tokens []uint32
	for token := range uint32(64) {
		tokens = append(tokens, token+1)
	}
	vllm := enginehash.AppendPickled(nil, "0", "", tokens, 16)
	sglang, _ := new(enginehash.SGLang).Append(nil, nil, tokens, 16)
	for model, c := range map[string]struct {
		hashes []uint64
		note   string
	}{
		"org/model-a": {vllm, `"model-a" and pool_parts 1`},
		"model-b":     {vllm, `"model-b" and pool_parts 2`},
		"org/model-c": {sglang, `"org-model-c" and pool_parts 4`},
	} {
		inv := newInventory(Config{Model: model})
		inv.BeginListing(true)
		inv.List(list, time.Time{})
		inv.EndListing(true)
		inv.Settle(1 << 30)
		inv.Review(func(uint64, indexer.TierMask) bool { return true })
		warnings, _ := inv.Warnings(true, time.Time{})
		if notes := inv.Notes(); inv.Loadable() != 4 || len(warnings) > 0 || len(notes) != 1 || !strings.HasSuffix(notes[0], c.note) {
			t.Errorf("%s: %d blocks, warnings %q, notes %q", model, inv.Loadable(), warnings, notes)
		}
		for _, hash := range c.hashes {
			if inv.Tiers(hash) != indexer.Host.Mask() {
				t.Errorf("%s lacks block %x", model, hash)
			}
		}
	}
}

// Any list can be applied and removed again, and only a hash that it spells becomes loadable.
func FuzzList(f *testing.F) {
	for _, patterns := range blocks {
		f.Add(strings.Join(keys(patterns), "\n"))
	}
	f.Add("12\n0xFf\r\n\nsglang_mooncake_store_warmup_key00\n")
	f.Fuzz(func(t *testing.T, list string) {
		inv := newInventory(Config{Model: "org/m"})
		for _, text := range []string{list, ""} {
			inv.BeginListing(true)
			inv.List([]byte(text), time.Time{})
			inv.EndListing(true)
			inv.Settle(1 << 30)
			inv.BeginReview()
			inv.Review(func(hash uint64, _ indexer.TierMask) bool {
				if lower := strings.ToLower(text); !strings.Contains(lower, fmt.Sprintf("%x", hash)) && !strings.Contains(lower, fmt.Sprint(hash)) {
					t.Errorf("the hash %x is not in the list", hash)
				}
				return true
			})
			warnings, _ := inv.Warnings(true, time.Time{}.Add(time.Hour))
			if text := strings.Join(append(warnings, inv.Notes()...), ""); strings.ContainsAny(text, "\n\x1b") {
				t.Errorf("unquoted text in %q", text)
			}
		}
		if inv.Bytes() != 0 || inv.cfg.Room.Used() != 0 {
			t.Errorf("%d bytes are left", inv.Bytes())
		}
	})
}
