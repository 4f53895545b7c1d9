package routingtest

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Screened is a request that a router must refuse with Status, or forward unchanged if that is 200.
type Screened struct {
	Name, Line, Body string
	Headers          []string // pairs
	Status           int
}

// ScreenedRequests covers the fields by which engines call out, and the ways to hide one.
func ScreenedRequests() []Screened {
	const chat = "POST " + request.ChatPath
	const remote = `"kv_transfer_params":{"remote_host":"192.0.2.1"}`
	const refused, unreadable = http.StatusForbidden, http.StatusUnsupportedMediaType
	with := func(members string) string { return `{"model":"m","messages":[],` + members + `}` }
	body := with(remote)
	var manyFields strings.Builder
	for i := range 2000 {
		fmt.Fprintf(&manyFields, `"f%d":0,`, i)
	}
	utf16 := strings.Join(strings.Split(body, ""), "\x00")
	form := "--b\r\nContent-Disposition: form-data; name=vllm_xargs\r\n\r\n{" + remote + "}\r\n--b--\r\n"
	multipart := []string{"Content-Type", "multipart/form-data; boundary=b"}
	gzip := []string{"Content-Encoding", "gzip"}
	return []Screened{
		{"NIXL", chat, body, nil, refused},
		{"Mooncake", chat, with(`"kv_transfer_params":{"lmcache.skip_save":true,"remote_bootstrap_addr":"a"}`), nil, refused},
		{"LMCache's receiver", chat, with(`"kv_transfer_params":{"disagg_spec":{"receiver_host":"a"}}`), nil, refused},
		{"a file", chat, with(`"kv_transfer_params":{"hidden_states_path":"/a"}`), nil, refused},
		{"an encoder cache", chat, with(`"ec_transfer_params":{"hash":{"peer_host":"a"}}`), nil, refused},
		{"in extra arguments", "POST /inference/v1/generate", with(`"sampling_params":{"extra_args":{` + remote + `}}`), nil, refused},
		{"on a route without a prompt", "POST /invocations", body, nil, refused},
		{"SGLang's prefill engine", chat, with(`"bootstrap_host":"a"`), nil, refused},
		{"in a batch", "PUT /generate", with(`"text":["a","b"],"bootstrap_host":[null,"a"]`), nil, refused},
		{"in Vertex's parameters", "POST /vertex_generate", with(`"parameters":{"bootstrap_host":"a"}`), nil, refused},
		{"SGLang's encoders", "POST /generate", with(`"encoder_urls":["http://a"]`), nil, refused},
		{"SGLang's hints", "POST /generate", with(`"kv_hints":{"actions":[]}`), nil, refused},
		{"SGLang's output socket", "POST /generate", with(`"http_worker_ipc":"tcp://a:1"`), nil, refused},
		{"a supernode", "POST /generate", with(`"sampling_params":[{},{"custom_params":{"supernode_peer":"a"}}]`), nil, refused},
		{"TensorRT-LLM", chat, with(`"disaggregated_params":{"ctx_info_endpoint":"tcp://a:1"}`), nil, refused},

		{"the first of two keys", chat, with(remote + `,"kv_transfer_params":null`), nil, refused},
		{"the second of two keys", chat, with(`"kv_transfer_params":{},` + remote), nil, refused},
		{"an escaped key", chat, with(`"\u0062ootstrap\u005Fhost":"a"`), nil, refused},
		{"another case", chat, with(`"Bootſtrap_HOST":"a"`), nil, refused},
		{"Python's NaN", chat, with(`"temperature":NaN,` + remote), nil, refused},
		{"a byte order mark", chat, "\xef\xbb\xbf \n" + body, nil, refused},
		{"too many fields to parse", chat, with(manyFields.String() + remote), nil, refused},
		{"too deep to parse", chat, with(`"a":` + strings.Repeat("[", 10001) + strings.Repeat("]", 10001) + "," + remote), nil, refused},
		{"UTF-16LE", chat, utf16 + "\x00", nil, unreadable},
		{"UTF-16BE", chat, "\xfe\xff\x00" + utf16, nil, unreadable},
		{"compressed", chat, Compress("zstd", body), []string{"X-Body-Compressed", "zstd"}, refused},
		{"in a second member", chat, Compress("gzip", body[:20]) + Compress("gzip", body[20:]), gzip, refused},
		{"compressed twice", chat, Compress("gzip", Compress("zstd", body)), append([]string{"X-Body-Compressed", "zstd"}, gzip...), unreadable},
		{"labeled as compressed", chat, body, gzip, refused},
		{"labeled as a form", "POST /invocations", body + "\r\n--b--\r\n", multipart, refused},
		{"in a form", "POST /v1/audio/transcriptions", form, multipart, refused},
		{"in an attachment", "POST /v1/audio/transcriptions", strings.Replace(form, "form-data", "attachment", 1), multipart, refused},
		{"in a compressed form", "POST /v1/audio/transcriptions", Compress("gzip", form), append(gzip, multipart...), refused},
		{"in a broken form", "POST /v1/audio/transcriptions", "--b\r\nbroken\r\n\r\n" + form, multipart, http.StatusBadRequest},

		{"LMCache's options", chat, with(`"kv_transfer_params":{"lmcache.tag.user":"a","lmcache.skip_save":true,"max_offload_tokens":0}`), nil, http.StatusOK},
		{"unset fields", chat, with(`"bootstrap_host":null,"extra_key":"","kv_transfer_params":{"do_remote_decode":false,"remote_host":null}`), nil, http.StatusOK},
		{"a client's own data", chat, with(`"metadata":{` + remote + `},"user":"\"bootstrap_host\":1"`), nil, http.StatusOK},
		{"a mistaken label", chat, with(`"n":1`), []string{"Content-Encoding", "utf-8"}, http.StatusOK},
	}
}

// ServeTenants makes an engine and an index serve the model m. As in SGLang, each prompt is
// published under its cache_salt, and never under its extra_key.
func ServeTenants(t *testing.T, index, engine *Fake, owner, version string) {
	var published sync.Map
	saltOf := func(r *http.Request) string {
		body, _ := io.ReadAll(r.Body) // it is in memory
		if !gjson.ValidBytes(body) || r.Header.Get("Content-Encoding") != "" {
			t.Errorf("%s received %q with %v", r.URL.Path, body, r.Header)
		}
		return gjson.GetBytes(body, "cache_salt").String()
	}
	engine.Reply("/v1/models", fmt.Sprintf(`{"data":[{"id":"m","owned_by":%q}]}`, owner))
	engine.Reply("/server_info", fmt.Sprintf(`{"version":%q}`, version))
	engine.Handle(request.ChatPath, func(w http.ResponseWriter, r *http.Request) {
		published.Store(saltOf(r), true)
		fmt.Fprint(w, "{}")
	})
	index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
		if _, ok := published.Load(saltOf(r)); ok {
			fmt.Fprint(w, `{"instances":{"e":{"gpu":4,"cpu":4,"disk":4,"dp":{"0":4}}}}`)
		} else {
			fmt.Fprint(w, `{"instances":{}}`)
		}
	})
	index.List(Worker("e", "default", engine.URL))
}
