package pool

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	digest     = "1111111111111111" + "0123456789abcdef0123456789abcdef" + "2222222222222222"
	sglangHash = 0x1111111111111111
	vllmHash   = 0x2222222222222222
)

// newInventory returns an inventory for the models of f, or else for the model m.
func newInventory(f Fleet) *Inventory {
	if f.Own == nil {
		f.Own = []string{"m"}
	}
	inv := NewInventory(&Headroom{Limit: func() int64 { return 1 << 30 }})
	inv.Follow(f)
	return inv
}

// reload applies a whole list of keys, and reviews the blocks.
func reload(inv *Inventory, list string, visit func(hash uint64)) {
	inv.BeginListing()
	inv.List([]byte(list), time.Time{})
	inv.EndListing(State{}, Losses{Batches: true}, nil)
	inv.Settle(1 << 30)
	inv.Decide()
	inv.BeginReview()
	inv.Review(func(hash uint64, _ indexer.TierMask) bool {
		visit(hash)
		return true
	})
	inv.Tick(time.Time{})
}

// keys expands patterns, in which # stands for the digest.
func keys(patterns string) []string { return strings.Fields(strings.ReplaceAll(patterns, "#", digest)) }

// blocks has all the objects of one block of the model org/m, in each form.
var blocks = map[string]string{
	"vLLM 0.36":            "m@tp_rank:0@pcp0@dcp0@layers:0-32@group:0@# m@tp_rank:1@pcp0@dcp0@layers:0-32@group:0@#",
	"stages":               "m@tp_rank:0@pcp0@dcp0@layers:0-16@group:0@# m@tp_rank:0@pcp0@dcp0@layers:16-32@group:0@#",
	"groups":               "p:v1@m@tp_rank:0@pcp0@dcp0@pp_rank:0@group:0@# p:v1@m@tp_rank:0@pcp0@dcp0@pp_rank:0@group:1@#",
	"without groups":       "m@tp_rank:0@pcp0@dcp0@pp_rank:0@# m@tp_rank:1@pcp0@dcp1@pp_rank:0@#",
	"rank-local":           "m@store_format:rank_local_LBHNC@tp_rank:0@pcp0@dcp0@layers:0-2@group:0@#",
	"shared by sizes":      "m@store_tp:1@store_format:attention_head_major@store_schema:ab@tp_rank:0@pcp0@dcp0@layers:0-2@group:0@# m@store_tp:1@store_format:mamba_state@store_schema:cd@tp_rank:0@pcp0@dcp0@layers:0-2@group:1@#",
	"Ascend":               "m@pcp0@dcp0@head_or_tp_rank:0@pp_rank:0@# m@pcp0@dcp0@head_or_tp_rank:1@pp_rank:0@#",
	"later Ascend":         "m@dcp:0@head_or_tp_rank:0@pp_rank:0@group:0@cache_role:kv@cache_family:default@#",
	"only a name":          "m@#",
	"SGLang 1.0.1":         "org-m-dtype_bfloat16_#_0_k org-m-dtype_bfloat16_#_0_v org-m-dtype_bfloat16_#_1_k org-m-dtype_bfloat16_#_1_v",
	"SGLang, no data type": "org-m_#_0_k org-m_#_0_v",
	"SGLang, no model":     "#_0_k #_0_v",
	"SGLang, tag":          "a_b_org-m-dtype_bfloat16_#_0_0_k a_b_org-m-dtype_bfloat16_#_0_0_v a_b_org-m-dtype_bfloat16_#_0_1_k a_b_org-m-dtype_bfloat16_#_0_1_v",
	"SGLang, MLA":          "org-m-dtype_bfloat16_#__k",
	"SGLang, stages":       "org-m-dtype_bfloat16_#_0_k org-m-dtype_bfloat16_#_1_k",
	"SGLang, context":      "org-m-dtype_bfloat16_tp2_dcp2_page64_pp1_cp1_#_dcp0_cp0_k org-m-dtype_bfloat16_tp2_dcp2_page64_pp1_cp1_#_dcp1_cp0_k",
	"SGLang, indexer":      "org-m-dtype_bfloat16_#__k org-m-dtype_bfloat16_#__indexer org-m-dtype_bfloat16_#__draft_k",
	"SGLang, Mamba":        "org-m-dtype_bfloat16_#_0_k org-m-dtype_bfloat16_#_0_v org-m-dtype_bfloat16_#_0_temporal org-m-dtype_bfloat16_#_0_conv_0",
	"SGLang, unified":      "org-m-dtype_bfloat16_#_ukv1-0123456789abcdef_L0-32_H0 org-m-dtype_bfloat16_#_ukv1-0123456789abcdef_L0-32_H1",
}

func store(t *testing.T, inv *Inventory, keys ...string) (hash uint64) {
	t.Helper()
	for _, key := range keys {
		o := inv.Identify("default", []byte(key))
		if _, ok := inv.Store(o, indexer.Host); !ok {
			t.Fatalf("%s has the verdict %d", key, o.Verdict)
		}
		hash = o.Hash
	}
	inv.Decide()
	return hash
}

func TestBlockNeedsEveryObject(t *testing.T) {
	for name, patterns := range blocks {
		for _, parts := range []int{0, len(keys(patterns))} {
			t.Run(fmt.Sprint(name, "/", parts), func(t *testing.T) {
				inv := newInventory(Fleet{Own: []string{"org/m"}, Parts: parts})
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
		"m@store_tp:2@store_format:attention_head_major@tp_rank:0@pcp0@dcp0@layers:0-2@group:0@#",
		"m_tp4_dcp4_page64_pp1_cp1_#_dcp0_cp0_k m_tp4_dcp4_page64_pp1_cp1_#_dcp1_cp0_k",
		"m_tp2_dcp2_page64_pp2_cp1_#_dcp0_cp0_0_k m_tp2_dcp2_page64_pp2_cp1_#_dcp1_cp0_0_k",
		// Parts of different layouts do not add up.
		"m@store_format:a@tp_rank:1@pcp0@dcp0@layers:0-2@group:0@# m@store_format:b@tp_rank:2@pcp0@dcp0@layers:0-2@group:0@#",
	} {
		inv := newInventory(Fleet{})
		if tiers := inv.Tiers(store(t, inv, keys(patterns)...)); tiers != 0 {
			t.Errorf("%s is loadable", patterns)
		}
	}
}

func TestUnknownForms(t *testing.T) {
	for _, key := range keys(`weights/layer.0 # tp_rank:0@# m@ep_rank:1@tp_rank:0@# m@tp_rank:0@layer_id:3@# m@tp_rank:0@#x m@tp_rank:0@abc
		m_# m_#_0_q m_#_k_0 m_#0_0_k m@2@0@#@bfloat16 -1 0x`) {
		if o := newInventory(Fleet{}).Identify("", []byte(key)); o.Verdict != Unknown {
			t.Errorf("%s has the verdict %d", key, o.Verdict)
		}
	}
}

// SGLang's names are results of its storage_model_name, in release 1.0.1.
func TestWhichNamesFit(t *testing.T) {
	const part = "@tp_rank:0@pcp0@dcp0@layers:0-1@group:0@#"
	own := func(models ...string) Fleet { return Fleet{Own: models} }
	for _, c := range []struct {
		fleet  Fleet
		stored string
		want   bool
		doubts catalog.Doubts
	}{
		{own("org/M"), "m" + part, true, 0},
		{own("alias"), "m" + part, false, catalog.DoubtPoolName},
		{own("alias", "/models/m/"), "m" + part, true, 0},
		{Fleet{Own: []string{"alias"}, Others: []string{"org/m"}}, "m" + part, false, 0},
		{Fleet{Own: []string{"alias", "/models/m"}, Others: []string{"org/m"}}, "m" + part, true, 0},
		{own("m"), "a@m" + part, true, 0},
		{Fleet{KeyName: "b@m"}, "a@m" + part + " b@m" + part, true, 0},
		{Fleet{KeyName: "b@m"}, "a@m" + part + " m" + part, false, catalog.DoubtPoolName},
		{Fleet{KeyName: "default::m"}, "m" + part, true, 0},
		{Fleet{KeyName: "blue::m"}, "m" + part, false, catalog.DoubtPoolName},
		{own("m"), "chat_m_#__k", true, 0},
		{Fleet{Others: []string{"chat_m"}}, "chat_m-dtype_bfloat16_#__k", false, 0},
		{own("org/m"), "org-m-dtype_bfloat16_#__k", true, 0},
		{own("org/m"), "org-m-hnd-dtype_float8_e4m3fn_#__k", true, 0},
		{own("org/m"), "tag_org-m-unified-token-major-dtype_float16_#__k", true, 0},
		{own("org/m"), "org-m-declared-0123456789abcdef01234567-dtype_bfloat16_#__k", true, 0},
		{own("org/m"), "org-m-v2-dtype_bfloat16_#__k", false, catalog.DoubtPoolName},
		{own("alias", "/models/m"), "-models-m_#__k", true, 0},
		{Fleet{KeyName: "tag_x"}, "tag_x-dtype_bfloat16_#__k", true, 0},
		{Fleet{KeyName: "x-dtype_float16"}, "x-dtype_bfloat16_#__k", false, catalog.DoubtPoolName},
		// An engine loads only its own data type.
		{own("m"), "m-dtype_bfloat16_#_0_k m-dtype_float16_#_0_v", false, catalog.DoubtPoolAmbiguous},
	} {
		inv := newInventory(c.fleet)
		store(t, inv, keys(c.stored)...)
		inv.Review(func(uint64, indexer.TierMask) bool { return true })
		inv.Tick(time.Time{})
		if got := inv.Tiers(vllmHash)|inv.Tiers(sglangHash) != 0; got != c.want || inv.Doubts() != c.doubts {
			t.Errorf("%+v: loadable is %v, doubts %q", c, got, inv.Doubts())
		}
	}
}

// The printed flag makes exactly that name count, whatever characters it has.
func TestFlagsFit(t *testing.T) {
	for _, c := range []struct{ tenant, key, flag, registered string }{
		{"default", "v2@x@#", "--pool-model v2@x", "v2@x"},
		{"chat", "x-dtype_bfloat16_#__k", "--pool-model chat::x-dtype_bfloat16", "chat::x-dtype_bfloat16"},
		{"default", "-models-x_#__k", "--pool-model=-models-x", "-models-x"},
		{"default", "$(it's)@#", `--pool-model '$(it'\''s)'`, "$(it's)"},
	} {
		inv := newInventory(Fleet{})
		o := inv.Identify(c.tenant, []byte(keys(c.key)[0]))
		inv.Store(o, indexer.Host)
		inv.Tick(time.Time{})
		if warnings, _ := inv.Warnings(time.Time{}.Add(grace)); len(warnings) != 1 || !strings.HasSuffix(warnings[0], c.flag) {
			t.Errorf("%s: warnings %q", c.key, warnings)
		}
		inv.Follow(Fleet{KeyName: c.registered})
		if inv.Decide(); inv.Tiers(o.Hash) == 0 {
			t.Errorf("%s does not fit %s", c.registered, c.key)
		}
	}
}

// An engine's blocks choose among the ways in which deployments have split blocks under one name.
func TestPartsFollowTheEngines(t *testing.T) {
	vllm := func(rank int, layers string, group int) string {
		return fmt.Sprintf("m@tp_rank:%d@pcp0@dcp0@layers:%s@group:%d@# ", rank, layers, group)
	}
	for name, c := range map[string]struct {
		held, other string
		want        bool
	}{
		"fewer ranks":            {vllm(0, "0-4", 0), vllm(0, "0-4", 0) + vllm(1, "0-4", 0), true},
		"more ranks":             {vllm(0, "0-4", 0) + vllm(1, "0-4", 0), vllm(0, "0-4", 0), true},
		"more stages":            {vllm(0, "0-2", 0) + vllm(0, "2-4", 0), vllm(0, "0-4", 0), true},
		"fewer stages":           {vllm(0, "0-4", 0), vllm(0, "0-2", 0) + vllm(0, "2-4", 0), true},
		"SGLang's stages":        {"m_#_0_0_k m_#_0_0_v m_#_0_1_k m_#_0_1_v", "m_#_0_k m_#_0_v", true},
		"a stage is missing":     {vllm(0, "0-2", 0), vllm(0, "0-2", 0) + vllm(0, "2-4", 0), false},
		"a rank is missing":      {vllm(1, "0-4", 0), vllm(0, "0-4", 0) + vllm(1, "0-4", 0), false},
		"a group is missing":     {vllm(0, "0-4", 0), vllm(0, "0-4", 0) + vllm(0, "0-4", 1), false},
		"the values are missing": {"m_#_0_k", "m_#_0_k m_#_0_v", false},
	} {
		inv := newInventory(Fleet{Engines: []uint64{1}})
		for block := range 3 {
			store(t, inv, strings.Fields(strings.ReplaceAll(c.other, "#", strings.Repeat(fmt.Sprint(3+block), len(digest))))...)
		}
		hash := store(t, inv, keys(c.held)...)
		inv.Witness(1, []uint64{hash})
		if inv.Decide(); (inv.Tiers(hash) != 0) != c.want {
			t.Errorf("%s: tiers %v", name, inv.Tiers(hash))
		}
	}
}

// Other names never take the memory or the layouts that the model's own need.
func TestOtherNamesLeaveRoom(t *testing.T) {
	const limit = 256 << 10
	inv := NewInventory(&Headroom{Limit: func() int64 { return limit }})
	inv.Follow(Fleet{Own: []string{"m"}})
	for i := range 50_000 {
		inv.Store(inv.Identify("", fmt.Appendf(nil, "other%d@%016x", max(0, i-48_000), i)), indexer.Host)
	}
	if hash := store(t, inv, keys("m@#")...); inv.Tiers(hash) == 0 || inv.Bytes() > limit*2/3 {
		t.Errorf("tiers %v with %d bytes", inv.Tiers(hash), inv.Bytes())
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
		"org/model-a": {vllm, "--pool-model model-a --pool-parts 1"},
		"model-b":     {vllm, "--pool-model model-b --pool-parts 2"},
		"org/model-c": {sglang, "--pool-model org-model-c --pool-parts 4"},
	} {
		inv := newInventory(Fleet{Own: []string{model}})
		reload(inv, string(list), func(uint64) {})
		warnings, _ := inv.Warnings(time.Time{}.Add(time.Hour))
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
		inv := newInventory(Fleet{Own: []string{"org/m"}})
		for _, text := range []string{list, ""} {
			reload(inv, text, func(hash uint64) {
				if lower := strings.ToLower(text); !strings.Contains(lower, fmt.Sprintf("%x", hash)) && !strings.Contains(lower, fmt.Sprint(hash)) {
					t.Errorf("the hash %x is not in the list", hash)
				}
			})
			warnings, _ := inv.Warnings(time.Time{}.Add(time.Hour))
			if text := strings.Join(append(warnings, inv.Notes()...), ""); strings.ContainsAny(text, "\n\x1b") {
				t.Errorf("unquoted text in %q", text)
			}
		}
		if inv.Bytes() != 0 || inv.table.headroom.Used() != 0 {
			t.Errorf("%d bytes are left", inv.Bytes())
		}
	})
}
