//go:build ondemand

package dynamo

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/client"
)

var (
	python    = flag.String("python", "", "a Python that has ai-dynamo")
	ourBinary = flag.String("kvcluster", "", "the kvcluster executable")
)

const vocabulary = 8000

// site is a Dynamo deployment on loopback.
type site struct {
	*testing.T
	dir       string
	prefix    string // of the names of its processes
	env       []string
	blockSize int
	rnd       *rand.Rand
	addPod    func(name string) (env []string)            // makes a process known to Kubernetes
	create    func(path string, body object) gjson.Result // an object in Kubernetes
	setReady  func(pod string, ready bool) error          // nil without Kubernetes

	etcd                  *rig.Process
	etcdURL, etcdPassword string

	launcher *rig.Launcher
	nodes    []*rig.Node
	servers  string
	index    *client.Client
	frontend string
	// theirsCold is set while Dynamo's indexer starts. It announces itself before it has loaded the caches.
	theirsCold atomic.Bool
}

func newSite(t *testing.T, backend string, blockSize int) *site {
	s := &site{T: t, dir: t.TempDir(), blockSize: blockSize, rnd: rand.New(rand.NewPCG(1, 2)), addPod: func(string) []string { return nil }}
	s.env = []string{
		"DYN_DISCOVERY_BACKEND=" + backend, "DYN_FILE_KV=" + s.dir + "/store", "HOME=" + s.dir, "HF_HUB_OFFLINE=1", "OTEL_SDK_DISABLED=true", "DYN_LOG=warn", "NO_COLOR=1",
		"DYN_TCP_RPC_HOST=127.0.0.1", "DYN_TCP_RESPONSE_STREAM_HOST=lo", "DYN_EVENT_PLANE_HOST=127.0.0.1", "DYN_SYSTEM_HOST=127.0.0.1",
	}
	s.launcher = &rig.Launcher{Command: []string{*ourBinary}, Dir: s.dir}
	s.writeModel("model")
	switch backend {
	case "etcd":
		s.env = append(s.env, "ETCD_ENDPOINTS="+s.startEtcd())
	case "kubernetes":
		s.startKubernetes()
	}
	return s
}

func (s *site) address() string {
	at, err := rig.FreeAddresses(1)
	must(s.T, err)
	return at[0]
}

func (s *site) write(name string, content any) string {
	data, isText := content.(string)
	if !isText {
		raw, err := json.Marshal(content)
		must(s.T, err)
		data = string(raw)
	}
	path := filepath.Join(s.dir, name)
	must(s.T, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(data), 0o600)))
	return path
}

type object = map[string]any

// writeModel writes all that a worker without weights reads of a model.
func (s *site) writeModel(dir string) {
	words := map[string]int{}
	for i := range vocabulary {
		words[fmt.Sprint("w", i)] = i
	}
	s.write(dir+"/config.json", object{"architectures": []string{"LlamaForCausalLM"}, "model_type": "llama", "vocab_size": vocabulary, "max_position_embeddings": 32768, "bos_token_id": 1, "eos_token_id": 2,
		"hidden_size": 64, "intermediate_size": 64, "num_attention_heads": 1, "num_hidden_layers": 1, "torch_dtype": "float16"})
	s.write(dir+"/tokenizer.json", object{"version": "1.0", "added_tokens": []int{}, "pre_tokenizer": object{"type": "Whitespace"}, "model": object{"type": "WordLevel", "vocab": words, "unk_token": "w0"}})
	s.write(dir+"/tokenizer_config.json", object{"tokenizer_class": "PreTrainedTokenizerFast", "chat_template": "{{ messages[-1].content }}"})
}

func (s *site) track(p *rig.Process, err error) *rig.Process {
	must(s.T, err)
	s.Cleanup(func() {
		if p.Kill(); s.Failed() {
			s.Logf("%s:\n%s", p.Name, rig.LastLines(p.Log, 12))
		}
	})
	return p
}

func (s *site) run(name string, env []string, command ...string) *rig.Process {
	return s.track((&rig.Launcher{Command: command, Dir: s.dir, Env: slices.Concat(s.env, env)}).Run(s.prefix + name))
}

func (s *site) dynamo(name, module, flags string, env ...string) *rig.Process {
	return s.run(name, append(s.addPod(name), env...), append([]string{*python, "-m", "dynamo." + module}, strings.Fields(flags)...)...)
}

// mocker starts workers with two ranks each, whose caches hold about twenty prompts.
func (s *site) mocker(name string, workers int, flags string, env ...string) *rig.Process {
	return s.dynamo(name, "mocker", fmt.Sprintf("--model-path %s/model --model-name %s --num-workers %d --data-parallel-size 2 --block-size %d "+
		"--num-gpu-blocks-override 512 --kv-bytes-per-token 1024 --speedup-ratio 100 %s", s.dir, model, workers, s.blockSize, flags), env...)
}

// startFrontend starts Dynamo's frontend, and waits until it serves a request.
func (s *site) startFrontend(flags ...string) {
	at := s.address()
	s.frontend = "http://" + at
	s.dynamo("frontend", "frontend", strings.Join(flags, " ")+" --router-mode kv --use-remote-indexer --http-host "+strings.Replace(at, ":", " --http-port ", 1))
	await(s.T, "the frontend serves", func() error { _, err := s.complete(s.prompt(1)); return err })
}

func (s *site) startCluster() {
	var urls []string
	for i := range 3 {
		s.nodes = append(s.nodes, s.startMember(fmt.Sprint("n", i), "--listen", s.address()))
		urls = append(urls, s.nodes[i].URL)
	}
	s.servers = strings.Join(urls, ",")
	s.index = connect(s.T, s.servers)
}

func (s *site) startMember(name string, flags ...string) *rig.Node {
	n, err := s.launcher.Start(s.Context(), name, flags...)
	must(s.T, err)
	s.track(n.Process, nil)
	return n
}

// queryServer is a process of kvcluster dynamo.
type queryServer struct {
	*rig.Process
	target     string // for ask
	monitoring string // a URL
}

// startQueryServer starts kvcluster dynamo for the given nodes. Without any, it runs its own.
func (s *site) startQueryServer(name, servers string) queryServer {
	at, monitoring := s.address(), s.address()
	_, port, _ := strings.Cut(at, ":")
	command := []string{*ourBinary, "dynamo", "--metrics-listen", monitoring, "--server", servers}
	if servers == "" {
		command = append(command[:4], "--node-listen", s.address())
	}
	p := s.run(name, append(s.addPod(name), "DYN_TCP_RPC_PORT="+port), command...)
	must(s.T, p.AwaitHTTP(s.Context(), "http://"+monitoring+"/ready"))
	return queryServer{p, at + "/kvcluster/dynamo/backend", "http://" + monitoring}
}

// prompt returns whole blocks of tokens and one more, because an engine always computes the last token.
func (s *site) prompt(blocks int) []uint32 {
	tokens := make([]uint32, blocks*s.blockSize+1)
	for i := range tokens {
		tokens[i] = 10 + s.rnd.Uint32N(vocabulary-10)
	}
	return tokens
}

var web = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}

// The users of the test's own API server. Each name is also the token.
const adminUser, limitedUser = "admin", "limited"

func post(url string, body any) (gjson.Result, error) { return postAs("Bearer "+adminUser, url, body) }

func postAs(authorization, url string, body any) (gjson.Result, error) {
	return send(http.MethodPost, authorization, url, body)
}

func send(method, authorization, url string, body any) (gjson.Result, error) {
	raw, _ := json.Marshal(body)
	req, err := http.NewRequest(method, url, bytes.NewReader(raw))
	if err != nil {
		return gjson.Result{}, err
	}
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/json-patch+json")
	}
	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	res, err := web.Do(req)
	if err != nil {
		return gjson.Result{}, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if res.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %.300s", res.Status, text)
	}
	return gjson.ParseBytes(text), err
}

// complete returns the rank that computed the prompt.
func (s *site) complete(tokens []uint32) (rank string, err error) {
	res, err := post(s.frontend+"/v1/completions", object{"model": model, "prompt": tokens, "max_tokens": 2, "nvext": object{"extra_fields": []string{"worker_id"}}})
	w := res.Get("nvext.worker_id")
	if w.Get("prefill_worker_id").Exists() {
		return w.Get("prefill_worker_id").Raw + "/" + w.Get("prefill_dp_rank").Raw, err
	}
	return w.Get("decode_worker_id").Raw + "/" + w.Get("decode_dp_rank").Raw, err
}

func (s *site) startEtcd() string {
	url := cmp.Or(s.etcdURL, "http://"+s.address())
	s.etcdURL, s.etcd = url, s.run("etcd", nil, "etcd", "--data-dir", s.dir+"/etcd", "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", "http://"+s.address())
	must(s.T, s.etcd.AwaitHTTP(s.Context(), url+"/health"))
	return url
}

const endpointSlices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"

// startKubernetes starts an API server. The test takes the place of the kubelet and the EndpointSlice controller.
func (s *site) startKubernetes() {
	at, key := s.address(), s.dir+"/accounts.key"
	_, port, _ := strings.Cut(at, ":")
	must(s.T, exec.Command("openssl", "genrsa", "-out", key, "2048").Run())
	s.run("apiserver", nil, "kube-apiserver", "--etcd-servers="+s.startEtcd(), "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+port,
		"--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount", "--service-cluster-ip-range=10.0.0.0/24", "--cert-dir="+s.dir,
		"--service-account-issuer=test", "--service-account-key-file="+key, "--service-account-signing-key-file="+key,
		"--authorization-mode=RBAC", "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
		"--token-auth-file="+s.write("tokens", adminUser+",admin,1,system:masters\n"+limitedUser+",limited,2\n"))
	s.env = append(s.env, "POD_NAMESPACE=default", "KUBECONFIG="+s.dir+"/kubeconfig-"+adminUser)
	for _, user := range []string{adminUser, limitedUser} {
		s.write("kubeconfig-"+user, object{
			"current-context": "c", "contexts": []object{{"name": "c", "context": object{"cluster": "c", "user": "u"}}},
			"clusters": []object{{"name": "c", "cluster": object{"server": "https://" + at, "insecure-skip-tls-verify": true}}},
			"users":    []object{{"name": "u", "user": object{"token": user}}},
		})
	}
	s.create = func(path string, body object) (created gjson.Result) {
		await(s.T, "create "+path, func() (err error) { created, err = post("https://"+at+path, body); return err })
		return created
	}
	s.setReady = func(pod string, ready bool) error {
		patch := []object{{"op": "replace", "path": "/endpoints/0/conditions/ready", "value": ready}}
		_, err := send(http.MethodPatch, "Bearer "+adminUser, "https://"+at+endpointSlices+"/"+pod, patch)
		return err
	}
	s.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", object{
		"metadata": object{"name": "dynamoworkermetadatas.nvidia.com"},
		"spec": object{"group": "nvidia.com", "scope": "Namespaced", "names": object{"kind": "DynamoWorkerMetadata", "plural": "dynamoworkermetadatas"},
			"versions": []object{{"name": "v1alpha1", "served": true, "storage": true,
				"schema": object{"openAPIV3Schema": object{"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}}},
	})
	s.addPod = func(name string) []string {
		uid := s.create("/api/v1/namespaces/default/pods", object{"metadata": object{"name": name}, "spec": object{"containers": []object{{"name": "main", "image": "none"}}}}).Get("metadata.uid").Str
		s.create(endpointSlices, object{
			"metadata":    object{"name": name, "labels": object{"nvidia.com/dynamo-discovery-backend": "kubernetes", "nvidia.com/dynamo-discovery-enabled": "true"}},
			"addressType": "IPv4",
			"endpoints":   []object{{"addresses": []string{"10.0.0.1"}, "conditions": object{"ready": true}, "targetRef": object{"kind": "Pod", "name": name, "uid": uid}}},
		})
		return []string{"POD_NAME=" + name, "POD_UID=" + uid}
	}
}
