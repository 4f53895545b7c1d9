package server

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// metricsID returns what stands for a worker's ID in the metrics of a caller who may not query, or "" if the ID itself
// does. An engine's address leads to its event port, which publishes every prompt. The digest has a key, because
// addresses are few enough to try.
func (r *Router) metricsID(w catalog.Worker) string {
	if !slices.ContainsFunc(w.Ranks, func(rank catalog.Rank) bool { return auth.NamesAnAddress(w.Name, rank.ServingURL, rank.Endpoint) }) {
		return ""
	}
	return r.digestOf(w.Name)
}

// digestKeyID changes with the key of the digests that routers get, and is "" if they get none.
func (r *Router) digestKeyID() string {
	if r.cfg.Access.Derived == nil {
		return ""
	}
	return r.digestOf("")
}

func (r *Router) digestOf(id string) string {
	key := r.ownDigestKey
	if derived := r.cfg.Access.Derived; derived != nil {
		key = derived.digestKey()
	}
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(id))
	return "engine-" + hex.EncodeToString(mac.Sum(nil)[:6])
}
