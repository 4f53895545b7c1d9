package server

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// metricsID returns what stands for a worker's ID in the metrics of a caller who may not query, or "" if the ID itself
// does. An engine's address leads to its event port, which publishes every prompt. The digest has a key, because
// addresses are few enough to try.
func (r *Router) metricsID(w catalog.Worker) string {
	if !namesAnAddress(w) {
		return ""
	}
	key := r.ownDigestKey
	if derived := r.cfg.Access.Derived; derived != nil {
		key = derived.digestKey()
	}
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(w.Name))
	return "engine-" + hex.EncodeToString(mac.Sum(nil)[:6])
}

// namesAnAddress reports whether a worker's ID is host:port, or contains a host of its registration.
func namesAnAddress(w catalog.Worker) bool {
	if u, err := url.Parse("//" + w.Name); err == nil && u.Port() != "" {
		return true
	}
	id := strings.ToLower(w.Name)
	hasHostOf := func(address string) bool {
		u, err := url.Parse(address)
		return err == nil && u.Hostname() != "" && strings.Contains(id, strings.ToLower(u.Hostname()))
	}
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return hasHostOf(r.ServingURL) || hasHostOf(r.Endpoint) })
}
