package e2e

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
)

// storeAndFind publishes a new prompt and waits until every node scores it and the earlier ones in full.
func (c *processes) storeAndFind(e *manualEngine, stored *[][]uint32) {
	c.tb.Helper()
	const blocks = 4
	for range 8 { // prompts, so that every node owns some
		p := makePrompt(len(*stored)+1, 0, blocks, 0)
		*stored = append(*stored, p)
		e.store(p, 0, blocks, indexer.Device)
	}
	e.send()
	await(c.tb, time.Minute, func() string {
		for _, url := range c.urls() {
			for i, p := range *stored {
				a, err := tryQuery(url, e.model, p)
				if err != nil || a.Partial || a.Scores["1"]["0"] != blocks*blockTokens {
					return fmt.Sprintf("prompt %d at %s: %+v, %v", i, url, a, err)
				}
			}
		}
		return ""
	})
}

func TestClusterKeyRotation(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	dir := t.TempDir()
	oldKey, newKey := strings.Repeat("0a", 32), strings.Repeat("0b", 32)
	write := func(name string, keys ...string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(strings.Join(keys, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	c := startCluster(t, 2, "--key-file", write("first", oldKey))
	c.start("n3", "--key-file", write("second", oldKey))
	c.awaitBalanced(3)
	e := newManualEngine(t, newSockets(t), c.nodes["n1"].url, "keys", 1, nil)
	var stored [][]uint32
	c.storeAndFind(e, &stored)

	raw, err := os.ReadFile(filepath.Join(c.dir, "n1", "addresses.json"))
	var at struct{ Raft, Link string }
	if err != nil || json.Unmarshal(raw, &at) != nil {
		t.Fatalf("addresses %q: %v", raw, err)
	}
	for _, address := range []string{at.Raft, at.Link} {
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", address, &tls.Config{InsecureSkipVerify: true})
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
			conn.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "certificate required") {
			t.Errorf("a client without a key at %s: %v", address, err)
		}
	}

	await(t, time.Minute, func() string {
		url := c.nodes["n1"].url
		if failures, position := metricAt(t, url, "kvcluster_node_tls_failures_total"), metricAt(t, url, "kvcluster_node_key_position"); failures != 2 || position != 1 {
			return fmt.Sprintf("%v refused handshakes and key position %v, want 2 and 1", failures, position)
		}
		return ""
	})

	// The two files change at different times, as they do on separate machines.
	for step, keys := range [][]string{{oldKey, newKey}, {newKey, oldKey}, {newKey}} {
		for _, f := range []struct{ file, nodes string }{{"first", "n1 n2"}, {"second", "n3"}} {
			write(f.file, keys...)
			await(t, time.Minute, func() string {
				for name := range strings.FieldsSeq(f.nodes) {
					if strings.Count(lastLines(c.nodes[name].log, 1<<20), "reloaded a secret file") != step+1 {
						return name + " has not reloaded its keys"
					}
				}
				return ""
			})
			c.storeAndFind(e, &stored)
		}
	}
	for name, p := range c.nodes {
		if log := lastLines(p.log, 1<<20); strings.Contains(log, oldKey) || strings.Contains(log, newKey) || name != "n1" && strings.Contains(log, "TLS handshake between nodes failed") {
			t.Errorf("%s logged a key or a failed handshake", name)
		}
	}
	for want, flags := range map[string][]string{"has no key": nil, "another gossip key": {"--key-file", write("old", oldKey)}} {
		if _, err := c.tryStart(fmt.Sprint("refused", len(flags)), flags...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("joining with %v: %v", flags, err)
		}
	}
	c.start("n4", "--key-file", write("new", newKey))
	c.awaitBalanced(4)
	c.storeAndFind(e, &stored)
}

func TestSecretFaultsRaiseAlerts(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	path := filepath.Join(t.TempDir(), "ca.crt")
	write := func(content []byte) {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	certificateFor := func(days int) []byte {
		public, private, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
		template := &x509.Certificate{NotAfter: time.Now().AddDate(0, 0, days)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
		if err != nil {
			t.Fatal(err)
		}
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	write(certificateFor(365))
	urls := startCluster(t, 1, "--peer-ca-file", path).urls()

	fired := expectAlerts(t, urls, "KVClusterCertificateExpiring")
	write(certificateFor(20))
	fired()

	fired = expectAlerts(t, urls, "KVClusterSecretInvalid")
	write(nil)
	fired()

	write(certificateFor(365))
	expectAlerts(t, urls, "KVClusterCertificateExpiring", "KVClusterSecretInvalid")
}
