package recorded

// MasterStream is the key of the master's batches in PoolStep.Batches. Its sequence begins at 1.
const MasterStream = "master"

// Pool is a recording of one Mooncake master, and of one engine for each model that shares it.
type Pool struct {
	Models []struct {
		Name  string `json:"pool_model"`
		Parts uint32 `json:"pool_parts"`
	} `json:"pools"`
	Steps []PoolStep `json:"steps"`
}

// PoolStep is one request: the batches published before it, its prompt, and the result of each engine's lookup.
type PoolStep struct {
	Batches map[string][]Payload `json:"batches"` // by model, or MasterStream
	Tokens  Tokens               `json:"token_ids"`
	Truths  map[string]int       `json:"truths"` // tokens in the pool, by model
}

// LoadPool reads the recording of Mooncake with vLLM and SGLang.
func LoadPool() (p Pool, err error) {
	err = read("pools/mooncake", &p)
	return p, err
}
