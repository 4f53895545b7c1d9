package server

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/auth"
)

// TokenSet is a set of bearer tokens that can be replaced while requests are served.
// The zero value accepts no token.
type TokenSet struct{ digests atomic.Pointer[[]tokenDigest] }

// tokenDigest has a fixed size, so a comparison does not reveal a token's length.
type tokenDigest [sha256.Size]byte

// Replace makes tokens the only valid ones.
func (s *TokenSet) Replace(tokens []string) {
	var digests []tokenDigest
	for _, t := range tokens {
		digests = append(digests, sha256.Sum256([]byte(t)))
	}
	s.digests.Store(&digests)
}

func (s *TokenSet) contains(d *tokenDigest) bool {
	if s == nil {
		return false
	}
	found := 0
	if digests := s.digests.Load(); digests != nil {
		for i := range *digests {
			found |= subtle.ConstantTimeCompare((*digests)[i][:], d[:])
		}
	}
	return found == 1
}

// DerivedTokens are the tokens that a list of keys yields. The zero value has none.
type DerivedTokens struct{ byRole [auth.Admin + 1]TokenSet }

// Replace makes the tokens of these keys the only valid ones.
func (d *DerivedTokens) Replace(keys [][]byte) {
	for role := auth.Query; role <= auth.Admin; role++ {
		var tokens []string
		for _, key := range keys {
			tokens = append(tokens, auth.Token(key, role))
		}
		d.byRole[role].Replace(tokens)
	}
}

// caller is the sender of a request. Without a valid token, its role is public.
type caller struct {
	role        auth.Role
	sentToken   bool
	fingerprint [4]byte
}

// String identifies the token in logs without disclosing it.
func (c caller) String() string {
	if c.role == auth.Public {
		return "anonymous"
	}
	return c.role.String() + ":" + hex.EncodeToString(c.fingerprint[:])
}

// identify returns the highest role that a request's token has.
func (a *Access) identify(r *http.Request) caller {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	if token == "" || !strings.EqualFold(scheme, "Bearer") {
		return caller{}
	}
	digest := tokenDigest(sha256.Sum256([]byte(token)))
	who := caller{sentToken: true, fingerprint: [4]byte(digest[:4])}
	for i, set := range [...]*TokenSet{a.Query, a.Report, a.Register, a.Route, a.Admin} {
		role := auth.Query + auth.Role(i)
		derived := a.Derived != nil && a.Derived.byRole[role].contains(&digest)
		own := role == auth.Route && a.Own.contains(&digest)
		if set.contains(&digest) || derived || own {
			who.role = role
		}
	}
	return who
}
