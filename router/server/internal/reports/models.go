package reports

import "github.com/kvcluster/kvcluster/shard/catalog"

// ModelTokens is what the proxies and pickers have routed for one model in the window.
type ModelTokens struct {
	Prompt      uint64
	OtherWorker uint64 // that the best rank held, and the chosen one lacked
	Unscored    uint64 // of requests for which the tokenizer or the index failed
}

// ByModel returns the tokens of each model that has had requests.
func (t *Table) ByModel() map[catalog.GroupKey]ModelTokens { return nil }
