package router

import (
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
)

// Access protects the HTTP API. The zero value serves plain HTTP to every client.
type Access struct {
	// Query, Register and Admin hold the bearer tokens of each role. A token also grants the
	// roles before its own. A role's routes require a token if it, or a role before it, has a set.
	Query, Register, Admin *TokenSet
	// Report holds the tokens of routers, a role between Query and Register. Register also protects its route.
	Report *TokenSet
	// TLS, if set, makes the API HTTPS only.
	TLS *tls.Config
	// Engines, if set, limits the addresses that a registration may name.
	Engines *AllowList
	// PeerToken and PeerTLS are used for requests to Config.Peers.
	PeerToken string
	PeerTLS   *tls.Config
}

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

// protects reports whether the routes of a role require a token.
func (a *Access) protects(r role) bool {
	switch {
	case a.Query != nil:
		return r >= roleQuery
	case a.Report != nil, a.Register != nil:
		return r >= roleReport
	}
	return a.Admin != nil && r >= roleAdmin
}

// caller is the holder of a valid token. The zero value is an anonymous client.
type caller struct {
	role        role
	fingerprint [4]byte
}

// String identifies the token in logs without disclosing it.
func (c caller) String() string {
	if c.role == rolePublic {
		return "anonymous"
	}
	return c.role.String() + ":" + hex.EncodeToString(c.fingerprint[:])
}

func (a *Access) identify(token string) caller {
	digest := tokenDigest(sha256.Sum256([]byte(token)))
	var who caller
	for i, set := range [...]*TokenSet{a.Query, a.Report, a.Register, a.Admin} {
		if set.contains(&digest) {
			who = caller{roleQuery + role(i), [4]byte(digest[:4])}
		}
	}
	return who
}

var crossOrigin http.CrossOriginProtection

// check returns the caller of a request, and the refusal if it may not act in the given role.
func (a *Access) check(r *http.Request, need role) (caller, *apiError) {
	// Queries change nothing, and a browser hides their responses from other origins.
	if need >= roleReport && crossOrigin.Check(r) != nil {
		return caller{}, &apiError{
			status: http.StatusForbidden,
			text:   "cross-origin browser requests may not change the cluster; use the kvcluster command or another HTTP client",
		}
	}
	if !a.protects(need) {
		return caller{}, nil
	}
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	if token == "" || !strings.EqualFold(scheme, "Bearer") {
		return caller{}, &apiError{
			status: http.StatusUnauthorized,
			text:   "this route requires a token with the " + need.String() + " role; send `Authorization: Bearer TOKEN`, or use --token-file",
		}
	}
	switch who := a.identify(token); {
	case who.role == rolePublic:
		return who, &apiError{
			status: http.StatusUnauthorized,
			text:   "unknown bearer token; use one from this node's --" + need.String() + "-token-file",
		}
	case who.role < need:
		text := fmt.Sprintf("the token has the %s role, but this route requires %s; use one from this node's --%s-token-file", who.role, need, need)
		return who, &apiError{status: http.StatusForbidden, text: text}
	default:
		return who, nil
	}
}
