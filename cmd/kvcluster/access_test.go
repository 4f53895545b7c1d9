package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/auth"
)

// selfSigned returns a PEM certificate for 127.0.0.1 and its key.
func selfSigned(t *testing.T) (cert, key string) {
	return certificateUntil(t, time.Now().AddDate(1, 0, 0))
}

func certificateUntil(t *testing.T, end time.Time) (cert, key string) {
	public, private, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: end, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}))
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("after a minute: %s", what)
		}
	}
}

func TestCommandsWithHTTPSAndTokens(t *testing.T) {
	cleanEnvironment(t)
	certPEM, keyPEM := selfSigned(t)
	cert, key, ca := inputFile(t, "\ufeff"+strings.ReplaceAll(certPEM, "\n", "\r\n")), inputFile(t, keyPEM), inputFile(t, certPEM)
	query, register, admin := inputFile(t, "secret-for-query\n"), inputFile(t, "secret-for-register\n"), inputFile(t, "secret-for-admin\n")
	addressFile := filepath.Join(t.TempDir(), "address")
	_, log := beside(t, "serve", "-v", "--listen", "127.0.0.1:0", "--address-file", addressFile, "--tls-cert-file", cert, "--tls-key-file", key,
		"--query-token-file", query, "--register-token-file", register, "--admin-token-file", admin, "--allow-engines", "127.0.0.1")
	node := awaitFile(t, addressFile)
	t.Setenv("KVCLUSTER_SERVER", node)
	refused := func(want string, args ...string) {
		t.Helper()
		if code, _, errs := kvcluster(t, args...); code == exitOK || !strings.Contains(errs, want) {
			t.Errorf("%v: exit code %d, %q; want %q", args, code, errs, want)
		}
	}
	refused("use https://", "status")
	refused("--ca-file", "status", "-s", "https://"+node)
	t.Setenv("KVCLUSTER_CA_FILE", ca)
	refused("--token-file", "status")
	t.Setenv("KVCLUSTER_TOKEN_FILE", query)
	for _, command := range []string{"status", "members", "shards", "workers", "top --count 1"} {
		ok(t, strings.Fields(command)...)
	}
	refused("requires register", "register", "1", "tcp://127.0.0.1:1", "-m", "m", "-b", "4")
	refused("--allow-engines", "register", "1", "tcp://127.0.0.2:1", "-m", "m", "-b", "4", "--token-file", register)
	refused("requires admin", "remove", "n9", "--token-file", register)
	ok(t, "mock", "-n", "1", "--requests", "2", "--speedup", "0", "-q", "--register", node, "--token-file", register)

	fleet, err := mockfleet.Start(1, mockengine.Config{Model: "chat", BlockSize: 4}, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = fleet.Close() })
	ok(t, "register", fleet.URLs[0], "--token-file", admin)
	ok(t, "query", "-m", "chat", "--tokens", "1,2,3,4")
	beside(t, "proxy", "--listen", "127.0.0.1:0", "--address-file", addressFile+"-proxy", "--tls-cert-file", cert, "--tls-key-file", key)
	proxy, err := (&serverFlags{Server: awaitFile(t, addressFile+"-proxy"), Timeout: time.Minute, credentialFlags: credentialFlags{CAFile: ca}}).client()
	if err != nil {
		t.Fatal(err)
	}
	defer proxy.Close()
	eventually(t, "the proxy reads the workers", func() bool { return proxy.Get(t.Context(), "/ready", nil, nil) == nil })
	_, peerLog := beside(t, "serve", "--listen", "127.0.0.1:0", "--peers", "https://"+node, "--peer-ca-file", ca, "--peer-token-file", query)
	eventually(t, "a peer loads the dump", func() bool { return strings.Contains(peerLog.String(), "loaded the peer's dump") })

	var files auth.Files
	defer files.Watch(slog.New(slog.DiscardHandler))()
	following, err := files.Token("--token-file", query)
	if err != nil {
		t.Fatal(err)
	}
	running, err := (&serverFlags{Server: node, Timeout: time.Minute, credentialFlags: credentialFlags{CAFile: ca, TokenFile: query, files: &files}}).client()
	if err != nil {
		t.Fatal(err)
	}
	defer running.Close()
	certPEM, keyPEM = selfSigned(t)
	for path, text := range map[string]string{cert: certPEM, key: keyPEM, ca: certPEM, query: "secret-after-rotation", admin: "", register: "secret with a typo"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the files are reloaded", func() bool {
		return strings.Count(log.String(), "reloaded a secret file") == 2 && strings.Count(log.String(), "cannot reload") == 2 && following() == "secret-after-rotation"
	})
	eventually(t, "a running client trusts the new certificate", func() bool { return running.Get(t.Context(), "/workers", nil, nil) == nil })
	ok(t, "workers")
	ok(t, "workers", "--token-file", inputFile(t, "secret-for-register"))
	for _, revoked := range []string{"secret-for-query", "secret-for-admin"} {
		refused("unknown bearer token", "workers", "--token-file", inputFile(t, revoked))
	}
	for _, secret := range []string{"secret-", "typo", "PRIVATE"} {
		if strings.Contains(log.String()+peerLog.String(), secret) {
			t.Errorf("a log contains %q:\n%s%s", secret, log, peerLog)
		}
	}
}

func TestSecurityFlagErrors(t *testing.T) {
	cleanEnvironment(t)
	empty, junk := inputFile(t, "# none\n"), inputFile(t, "secret")
	for want, args := range map[string][]string{
		"needs both":            {"serve", "--tls-cert-file", junk},
		"unencrypted key":       {"serve", "--tls-cert-file", junk, "--tls-key-file", junk},
		"has no token":          {"serve", "--admin-token-file", empty},
		"would copy tokens":     {"serve", "--admin-token-file", inputFile(t, "secret-for-admin"), "--trace-id-header", "authorization"},
		"without a port":        {"serve", "--allow-engines", "engine:5557"},
		"this release supports": {"serve", "--data", t.TempDir(), "--max-protocol", "6"},
		"release 1.2 first":     {"serve", "--data", t.TempDir(), "--max-protocol", "14"},
		"no PEM certificate":    {"status", "--ca-file", junk},
		"has 6 characters":      {"proxy", "--token-file", junk},
	} {
		if args[0] != "status" {
			args = append(args, "--listen", "127.0.0.1:0") // in case it starts
		}
		if code, _, errs := kvcluster(t, args...); code != exitUsage || !strings.Contains(errs, want) || strings.Contains(errs, "secret") {
			t.Errorf("%v: exit code %d, %q; want %q", args, code, errs, want)
		}
	}
}
