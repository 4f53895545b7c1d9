// Package auth has the rules of access that nodes, routers and commands share: the roles, the tokens that a
// cluster's key yields, which callers count as local, and the files of keys, tokens and certificates.
package auth

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// Role is a level of access. Each role includes the lower ones.
type Role uint8

// The roles. docs/security.md says what each may do.
const (
	Public Role = iota
	Query
	Report
	Register
	Route
	Admin
)

var roleNames = [...]string{"public", "query", "report", "register", "route", "admin"}

func (r Role) String() string { return roleNames[r] }

// ParseRole returns the role of a name. Public has no token, and is therefore refused.
func ParseRole(name string) (Role, error) {
	if i := slices.Index(roleNames[:], name); i > 0 {
		return Role(i), nil
	}
	return Public, fmt.Errorf("unknown role %q: expected one of %s", name, strings.Join(roleNames[Query:], ", "))
}

// tokenLabel separates tokens from the key's other uses. Changing it invalidates every token that users have stored.
const tokenLabel = "kvcluster API token v1 "

// Token derives a role's bearer token from a key. It discloses neither the key nor another role's token.
func Token(key []byte, role Role) string {
	secret, err := hkdf.Key(sha256.New, key, nil, tokenLabel+role.String(), sha256.Size)
	if err != nil {
		panic(err) // only for a key that is shorter than those which a key file may have
	}
	return role.String() + "_" + hex.EncodeToString(secret)
}
