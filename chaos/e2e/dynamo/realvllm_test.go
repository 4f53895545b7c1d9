//go:build ondemand

package dynamo

import (
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

var vllmEnv = flag.String("vllm", "", "the directory of chaos/engines/install-dynamo.sh")

// vllm starts Dynamo's vLLM worker on a platform that computes no model, and returns the URL of its system port.
// The working directory must be the repository's root.
func (s *site) vllm(name string, flags ...string) string {
	engines, err := filepath.Abs("chaos/engines")
	must(s.T, err)
	port := func(address string) string { return strings.TrimPrefix(address, "127.0.0.1:") }
	system := s.address()
	p := s.run(name, []string{
		"DYN_SYSTEM_PORT=" + port(system), "DYN_LORA_ENABLED=true", "PYTHONPATH=" + engines + ":" + engines + "/dynamo_vllm", "PYTHONHASHSEED=0", "PYTHONDONTWRITEBYTECODE=",
		"PYTHONPYCACHEPREFIX=" + *vllmEnv + "/pycache", "VLLM_CACHE_ROOT=" + *vllmEnv + "/cache", "VLLM_HOST_IP=127.0.0.1", "GLOO_SOCKET_IFNAME=lo",
		"OMP_NUM_THREADS=1", "VLLM_NO_USAGE_STATS=1", "DO_NOT_TRACK=1",
	}, slices.Concat(
		strings.Fields("unshare --pid --kill-child --mount-proc"), // so that the engine's child processes end with it
		[]string{*vllmEnv + "/bin/python", "-m", "dynamo.vllm", "--model", s.dir + "/model", "--served-model-name", model, "--kv-events-config",
			`{"enable_kv_cache_events":true,"publisher":"zmq","topic":"kv-events","endpoint":"tcp://*:` + port(s.address()) + `"}`},
		strings.Fields("--block-size 16 --num-gpu-blocks-override 300 --max-model-len 2048 --enforce-eager --distributed-executor-backend uni"), flags)...)
	health := connect(s.T, system)
	for began := time.Now(); health.Get(s.Context(), "/health", nil, new([]byte)) != nil; time.Sleep(time.Second) {
		if !p.Running() || time.Since(began) > 15*time.Minute {
			s.Fatalf("%s did not start", name)
		}
	}
	return "http://" + system
}

// loadAdapter returns once the frontend serves the model "adapter".
func (s *site) loadAdapter(worker string) {
	s.write("adapter/adapter_config.json", object{"peft_type": "LORA", "r": 8, "lora_alpha": 8, "target_modules": []string{"q_proj"}})
	s.write("adapter/adapter_model.safetensors", "")
	_, err := post(worker+"/v1/loras", object{"lora_name": "adapter", "source": object{"uri": "file://" + s.dir + "/adapter"}})
	must(s.T, err)
	await(s.T, "the adapter is served", func() error {
		_, err := post(s.frontend+"/v1/completions", object{"model": "adapter", "prompt": s.prompt(1), "max_tokens": 1})
		return err
	})
}

func TestRealVLLMSwitching(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.vllm("worker0")
	s.vllm("worker1")
	s.checkSwitching()
}

// excess sends a prompt, and returns its cached blocks and by how many its score was too high.
func (s *site) excess(ours queryServer, tokens []uint32, adapter, salt string) (cached, excess int) {
	time.Sleep(500 * time.Millisecond) // for the events of the previous prompt
	hashes := blockhash.Content{Tokens: tokens, BlockSize: 16, Window: 16}.AppendLocals(nil, blockhash.NamespaceSeed(adapter, salt))
	scores, extra := ask(s.T, ours.target, model, hashes), object{"extra_fields": []string{"worker_id"}}
	body := object{"model": model, "prompt": tokens, "max_tokens": 2, "nvext": extra}
	if adapter != "" {
		body["model"] = adapter
	}
	if salt != "" {
		extra["cache_salt"] = salt
	}
	res, err := post(s.frontend+"/v1/completions", body)
	must(s.T, err)
	cached = int(res.Get("usage.prompt_tokens_details.cached_tokens").Int()) / 16
	worker := res.Get("nvext.worker_id.decode_worker_id").Uint()
	score := scores[mockdynamo.Holder{Worker: worker, Tier: "device"}] + scores[mockdynamo.Holder{Worker: worker, Tier: "host_pinned"}]
	return cached, score - cached
}

// Scores equal the engine's own cached tokens, with an adapter and a salt, while the cache evicts.
func TestRealVLLMScores(t *testing.T) {
	s := newSite(t, "etcd", 16)
	worker := s.vllm("worker", "--enable-lora")
	s.startTheirs("theirs")
	s.startFrontend()
	ours := s.startQueryServer("ours", "")
	s.loadAdapter(worker)
	roots, hits := [][]uint32{s.prompt(20), s.prompt(20), s.prompt(20)}, map[[2]string]int{}
	for i := range 80 {
		adapter, salt := []string{"", "adapter"}[i%2], []string{"", "salt"}[i/2%2]
		cached, excess := s.excess(ours, slices.Concat(roots[s.rnd.IntN(len(roots))][:16*(1+s.rnd.IntN(20))], s.prompt(10)), adapter, salt)
		must(t, expect(fmt.Sprintf("excess blocks of prompt %d with %q and %q", i, adapter, salt), excess, 0))
		if cached > 0 {
			hits[[2]string{adapter, salt}]++
		}
	}
	must(t, expect("kinds of prompt with hits", len(hits), 4))
	s.failsNothing("switches with an adapter", func() { s.switchTo("kvcluster"); s.switchTo("dynamo") })
}

// The host's store of a first block lacks the salt. If that of the second block comes later, Dynamo's worker drops it
// as ambiguous. No other score may be wrong.
func TestRealVLLMSaltsWithOffloading(t *testing.T) {
	s := newSite(t, "file", 16)
	worker := s.vllm("worker", "--kv-transfer-config",
		`{"kv_connector":"OffloadingConnector","kv_role":"kv_both","kv_connector_extra_config":{"cpu_bytes_to_use":3145728,"self_describing_kv_events":true}}`)
	s.startTheirs("theirs")
	s.startFrontend()
	ours := s.startQueryServer("ours", "")
	var prompts [][]uint32
	for i := range 8 {
		prompts = append(prompts, s.prompt(12))
		s.excess(ours, prompts[i], "", "salt")
		_, excess := s.excess(ours, prompts[i], "", "salt")
		must(t, expect("excess blocks on the device", excess, 0))
	}
	s.switchTo("kvcluster")
	for range 4 { // evicts them from the device
		s.excess(ours, s.prompt(100), "", "")
	}
	var metrics []byte
	must(t, connect(t, worker).Get(t.Context(), "/metrics", nil, &metrics))
	dropped := "0"
	if found := regexp.MustCompile(`ambiguous_cache_namespace.* (\d+)\n`).FindSubmatch(metrics); found != nil {
		dropped = string(found[1])
	}
	inexact := 0
	for _, prompt := range prompts {
		cached, excess := s.excess(ours, prompt, "", "salt")
		must(t, expect("blocks in host memory", cached, 12))
		if excess != 0 {
			inexact++
		}
	}
	t.Logf("%d of %d offloaded prompts score too low", inexact, len(prompts))
	must(t, expect("inexact scores, beside the events that the worker has dropped", strconv.Itoa(inexact), dropped))
}

func TestRealVLLMEagle(t *testing.T) {
	s := newSite(t, "file", 16)
	s.writeModel("draft")
	s.vllm("worker", "--no-async-scheduling", "--speculative-config", `{"method":"eagle","num_speculative_tokens":1,"model":"`+s.dir+`/draft"}`)
	node := startNode(t, 0)
	ours, prompt := s.startQueryServer("ours", node), s.prompt(10)
	s.startFrontend()
	awaitProblem(t, connect(t, node), "one block too high")
	s.excess(ours, prompt, "", "")
	_, excess := s.excess(ours, prompt, "", "")
	must(t, expect("excess blocks", excess, 1))
}
