package tenancy

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/recent"
)

// Engines without an API key accept any key, so a client can invent a key for each request, and would get a share for
// each. Beyond the first few tenants, a key therefore gets its own share only from its second request on. All first
// requests together are one tenant. A client that reuses its invented keys looks like as many clients, and only a file
// that lists the true keys can tell the difference.
const (
	freeShares = 32
	maxShares  = 1024
	// maxCandidates bounds the keys that are remembered for their second request.
	maxCandidates = 1 << 14
	// A share ends after shareIdle without a request. Such shares are looked for once per sweepInterval.
	shareIdle     = 10 * time.Minute
	sweepInterval = time.Minute

	newcomers = "new"
	// nameBytes keeps a name short. Two of maxShares keys have the same name with a probability of 1 in 8,000.
	nameBytes = 4
)

// shares names the tenants that the file does not list.
type shares struct {
	// secret never leaves the process, so a name cannot be computed from a guessed key.
	secret string

	mu         sync.Mutex
	lastUsed   map[string]time.Time // by name
	candidates *recent.Map[string, struct{}]
	swept      time.Time
}

func newShares() *shares {
	return &shares{secret: rand.Text(), lastUsed: map[string]time.Time{}, candidates: recent.New[string, struct{}](maxCandidates)}
}

// name returns the tenant for a key or an ID. The prefix has a colon, which no name in the file can have.
func (s *shares) name(now time.Time, prefix, key string) string {
	digest := sha256.Sum256([]byte(s.secret + key))
	name := prefix + hex.EncodeToString(digest[:nameBytes])
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, has := s.lastUsed[name]; !has && !s.admits(now, name) {
		return prefix + newcomers
	}
	s.lastUsed[name] = now
	return name
}

// admits reports whether a tenant without a share gets one.
func (s *shares) admits(now time.Time, name string) bool {
	if now.Sub(s.swept) >= sweepInterval {
		s.swept = now
		maps.DeleteFunc(s.lastUsed, func(_ string, used time.Time) bool { return now.Sub(used) >= shareIdle })
	}
	_, returns := s.candidates.Get(name)
	s.candidates.Put(name, struct{}{})
	return len(s.lastUsed) < freeShares || returns && len(s.lastUsed) < maxShares
}
