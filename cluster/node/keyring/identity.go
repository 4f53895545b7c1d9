package keyring

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"math/big"
)

// identityLabel separates the TLS key from gossip's use of the same secret. Changing it breaks
// compatibility with running nodes.
const identityLabel = "kvcluster node TLS identity v1"

// identity is the TLS key pair that every holder of one shared key derives.
type identity struct {
	public ed25519.PublicKey
	cert   tls.Certificate
}

func deriveIdentity(key []byte) (identity, error) {
	seed, err := hkdf.Key(sha256.New, key, nil, identityLabel, ed25519.SeedSize)
	if err != nil {
		return identity{}, fmt.Errorf("derive the TLS key: %w", err)
	}
	private := ed25519.NewKeyFromSeed(seed)
	public := private.Public().(ed25519.PublicKey)
	// Peers compare only the public key, so the certificate needs no name or validity period.
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return identity{}, fmt.Errorf("create the TLS certificate: %w", err)
	}
	return identity{public, tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}}, nil
}

// fingerprint names a key in logs and metrics. The public key is not secret.
func (id identity) fingerprint() string { return hex.EncodeToString(id.public[:4]) }
