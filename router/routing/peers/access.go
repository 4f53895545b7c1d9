package peers

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"net/http"
	"net/netip"
	"slices"

	"github.com/kvcluster/kvcluster/router/auth"
)

// proofHeader shows that a reader has the same token as the stream's router. A mesh or NAT hides the reader's address.
const proofHeader = "X-Kvcluster-Peer"

// proof returns the value of proofHeader, or "" without a token. It does not disclose the token, nor stand in for it.
func (s *Set) proof() string {
	if s.Token == nil {
		return ""
	}
	digest := sha256.Sum256([]byte("kvcluster load peer v1 " + s.Token()))
	return hex.EncodeToString(digest[:])
}

// admits reports whether a caller may read the stream.
func (s *Set) admits(r *http.Request) bool {
	proof := s.proof()
	proved := proof != "" && subtle.ConstantTimeCompare([]byte(proof), []byte(r.Header.Get(proofHeader))) == 1
	return proved || auth.Remote(r) == "" || s.isPeer(auth.Address(r))
}

// isPeer refuses loopback, because such a caller has already failed the rules for local ones.
func (s *Set) isPeer(caller netip.Addr) bool {
	if caller == netip.IPv6Loopback() || caller == netip.AddrFrom4([4]byte{127, 0, 0, 1}) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ips := range s.resolved {
		if slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().WithZone("") == caller }) {
			return true
		}
	}
	return false
}
