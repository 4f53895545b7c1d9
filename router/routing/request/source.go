package request

import (
	"crypto/rand"
	"fmt"
	"slices"
)

// TransferField is the member of a body that vLLM passes to its KV connector.
const TransferField = "kv_transfer_params"

const sourceField = "remote_kv_source"

// Source is the address of a rank's p2p tier. vLLM compares the host with the tier's own as text.
type Source struct {
	Host string
	Port uint16
}

// MayPull reports whether the router may name a source in the request. A batch may not, because its prompts would share
// one pull. Neither may a request that gives the connector an option which limits or directs its loads.
func (f Fields) MayPull(path string, w Work) bool {
	if !slices.Contains([]string{ChatPath, CompletionsPath, ResponsesPath, MessagesPath}, path) || w.Batch > 1 {
		return false
	}
	if f["vllm_xargs"].Get(TransferField).Exists() { // the top-level member would replace it
		return false
	}
	if !f.HasAny(TransferField) {
		return true
	}
	options := f[TransferField]
	for name := range options.Map() {
		if name != "cached_token_stats" && name != "max_offload_tokens" {
			return false
		}
	}
	return options.IsObject()
}

// TransferParams returns the request's value for TransferField with a source, or without any for the zero Source. Each
// result has a new ID, because concurrent pulls with one ID fail.
func (f Fields) TransferParams(s Source) string {
	options := "{}"
	if f[TransferField].IsObject() {
		options = f[TransferField].Raw
	}
	source := removed
	if s != (Source{}) {
		source = fmt.Sprintf(`{"kv_request_id":"%s","remote_host":%s,"remote_port":%d}`, rand.Text(), quote(s.Host), s.Port)
	}
	return string(withMembers(options, map[string]string{sourceField: source}))
}
