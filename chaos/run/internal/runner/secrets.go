package runner

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
)

// secrets are the files of docs/security.md, shared by all nodes of a cluster.
type secrets struct {
	flags []string
	admin string
	tls   *tls.Config
}

func newSecrets(dir string) (secrets, error) {
	public, private, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().AddDate(1, 0, 0)}
	for h := netlab.Host(1); h <= hosts; h++ {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(h.IP()))
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return secrets{}, err
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return secrets{}, err
	}
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	s := secrets{admin: string(randomHex()), tls: &tls.Config{RootCAs: x509.NewCertPool()}}
	s.tls.RootCAs.AppendCertsFromPEM(cert)
	for flag, content := range map[string][]byte{
		"key-file":            randomHex(),
		"tls-cert-file":       cert,
		"tls-key-file":        pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}),
		"query-token-file":    randomHex(),
		"register-token-file": randomHex(),
		"admin-token-file":    []byte(s.admin),
	} {
		path := filepath.Join(dir, flag)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return secrets{}, err
		}
		s.flags = append(s.flags, "--"+flag, path)
	}
	return s, nil
}

func randomHex() []byte {
	var raw [32]byte
	rand.Read(raw[:])
	return hex.AppendEncode(nil, raw[:])
}
