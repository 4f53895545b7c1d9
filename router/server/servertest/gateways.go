package servertest

import (
	"fmt"
	"maps"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer"
)

// cumulative is a rank's entry in rank_matches, with the current and the earlier field names.
func cumulative(device, local, shared, disk int64) object {
	return object{"device": device, "cpu_local": local, "cpu_share": shared, "disk": disk, "gpu": device, "cpu": shared}
}

func hashProfile(strategy, algorithm, projection string) object {
	return object{"strategy": strategy, "algorithm": algorithm, "python_hash_seed": "0", "index_projection": projection}
}

func (s *suite) service(model, instance string, profile object) object {
	endpoint, replay := s.Endpoint(s.T, instance, 0)
	return object{
		"endpoint":        endpoint,
		"replay_endpoint": replay,
		"type":            "vLLM",
		"modelname":       model,
		"tenant_id":       "default",
		"instance_id":     instance,
		"block_size":      4,
		"dp_rank":         0,
		"hash_profile":    profile,
	}
}

// conductorClients follows Mooncake's proxies and vLLM's router: register at every start,
// read an entry for each worker on a cold prompt, then read cumulative tiers.
func (s *suite) conductorClients() {
	g := Group{Model: "gateway", BlockSize: 4}
	tokens := prompt(21, 16)
	profiles := map[string]object{
		"gw-disk": hashProfile("vllm_v1", "sha256", "low64_be"),
		"gw-pool": hashProfile("sglang", "sha256_raw", "first64_be"),
		"gw-cold": hashProfile("sglang_bigram", "sha256_raw", "first64_be"),
	}
	for id, profile := range profiles {
		register := s.pack("/register", s.service(g.Model, id, profile))
		s.change(register, status(200, "registered successfully"))
		s.expectAll(register, status(200, "registered successfully"))
	}
	query := s.pack("/query", object{"model": g.Model, "tenant_id": "default", "lora_name": "", "block_size": 4, "token_ids": tokens})
	matches := func(want map[string]object) check {
		return unpacked(200, func(m object) string {
			for id, tiers := range want {
				entry := maps.Clone(tiers)
				maps.Copy(entry, object{"longest_matched": tiers["disk"], "dp": object{"0": tiers["device"]}, "rank_matches": object{"0": tiers}})
				if problem := lacks("", object{"instances": object{id: entry}}, m); problem != "" {
					return problem
				}
			}
			return ""
		})
	}
	none := cumulative(0, 0, 0, 0)
	s.expectAll(query, matches(map[string]object{"gw-disk": none, "gw-pool": none, "gw-cold": none}))
	const miss = `{"longest_matched":0,"GPU":0,"DP":{},"CPU":0,"DISK":0}`
	s.expectAll(post("/query", `{"model":"gateway","tenant_id":"default","block_size":4,"token_ids":[`+list(tokens)+`]}`),
		is(200, `{"default":{"gw-disk":`+miss+`,"gw-pool":`+miss+`,"gw-cold":`+miss+`}}`))

	for id, last := range map[string]indexer.Tier{"gw-disk": indexer.Disk, "gw-pool": indexer.External} {
		for block, tier := range []indexer.Tier{indexer.Device, indexer.Host, last} {
			s.store(g, id, 0, tier, tokens, block, block+1)
		}
	}
	s.expectAll(query, matches(map[string]object{"gw-disk": cumulative(4, 8, 8, 12), "gw-pool": cumulative(4, 8, 12, 12), "gw-cold": none}))

	profiles["gw-disk"]["root_digest"] = "1973e23848344dc43a988a9b478663803cfffe1243480253f9a3cf004b14aa7c" // SHA-256 of pickle.dumps("0", 5)
	s.expectAll(get("/services"), unpacked(200, func(m object) string {
		for id, profile := range profiles {
			delete(profile, "python_hash_seed")
			if !slices.ContainsFunc(m["services"].([]any), func(x any) bool {
				return lacks("", object{"InstanceID": id, "DPRank": int64(0), "HashProfile": profile}, x) == ""
			}) {
				return fmt.Sprintf("no %s with %v", id, profile)
			}
		}
		return ""
	}))
	s.expectAll(get("/global_view"), unpacked(200, func(m object) string {
		if !slices.ContainsFunc(m["contexts"].([]any), func(x any) bool {
			return lacks("", object{"model_name": g.Model, "hash_profile": object{"index_projection": "first64_be"}}, x) == ""
		}) {
			return "no context with a hash_profile"
		}
		return ""
	}))
}

func (s *suite) conductorReasons() {
	reason := func(code int, want string) check {
		return unpacked(code, func(m object) string { return cmp.Diff(want, m["reason"]) })
	}
	query := func(tokens, blockSize any) Request {
		return s.pack("/query", object{"model": "gateway", "block_size": blockSize, "token_ids": tokens})
	}
	s.expectAll(s.pack("/query", object{"model": "gateway"}), reason(400, "missing"))
	s.expectAll(query([]any{"x"}, 4), reason(400, "invalid_type"))
	s.expectAll(query([]any{-1}, 4), reason(400, "out_of_range"))
	s.expectAll(query([]any{1}, 0), reason(400, "invalid_value"))
	s.expectAll(Request{Method: "POST", Path: "/query", ContentType: "application/msgpack", Body: "\xc1"}, reason(400, "invalid_msgpack"))
	s.expectAll(s.pack("/register", s.service("gateway", "gw-disk", hashProfile("sglang", "sha256", "first64_be"))), reason(400, "unsupported"))
	s.expectAll(s.pack("/register", s.service("gateway", "gw-disk", hashProfile("vllm_v1", "sha256_cbor", "low64_be"))),
		reason(409, "invalid_registration"))
}

// limitedQueries: worker 82n holds n blocks on the device, and 821 holds five with its host tier.
func (s *suite) limitedQueries() {
	g := Group{Model: "limited", BlockSize: 4}
	tokens := prompt(22, 20)
	for n := range 5 {
		id := fmt.Sprint(820 + n)
		s.worker(g, id, 0)
		if n > 0 {
			s.store(g, id, 0, indexer.Device, tokens, 0, n)
		}
	}
	s.store(g, "821", 0, indexer.Host, tokens, 1, 5)
	listed := func(key string, want ...string) check {
		return func(a Answer) string {
			return decoded("{}", a.Body, func(_, got any) string {
				instances, _ := got.(object)[key].(object)
				if instances == nil {
					return "no " + key
				}
				return cmp.Diff(want, slices.Sorted(maps.Keys(instances)))
			})
		}
	}
	b := Blocks{Group: g, Tokens: tokens, To: 5}
	query := func(fields string) Request { return post("/query", `{"token_ids":[`+list(tokens)+`],`+fields+`}`) }
	for fields, want := range map[string][]string{
		`"top_k":2`:                               {"821", "824"},
		`"top_k":4294967295,"candidates":null`:    {"821", "822", "823", "824"},
		`"candidates":[823,"822",822,820,"x"]`:    {"822", "823"},
		`"top_k":1,"candidates":["822","823"]`:    {"823"},
		`"candidates":[]`:                         nil,
		`"top_k":1,"candidates":["not-a-worker"]`: nil,
	} {
		s.expectAll(query(`"model_name":"limited",`+fields), listed("instances", want...), listed("scores", want...))
		s.expectAll(post("/query_by_hash", `{"model_name":"limited","block_hashes":[`+list(b.Locals())+`],`+fields+`}`), listed("instances", want...))
	}
	s.expectAll(query(`"model":"limited","block_size":4,"top_k":1`), listed("default", "821"))
	s.expectAll(query(`"model":"limited","block_size":4,"candidates":[820,822]`), listed("default", "820", "822"))
	s.expectAll(query(`"model_name":"limited","top_k":0`), status(400, "top_k must be above 0"))
	s.expectAll(query(`"model_name":"limited","top_k":-1`), status(422, "top_k"))
	s.expectAll(query(`"model_name":"limited","candidates":[1.5]`), status(422, "candidates"))
}
