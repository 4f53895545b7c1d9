package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

func rewrite(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// problemsOf returns the problems of a node as "kind: text", one per line.
func problemsOf(t *testing.T, node string) (lines string) {
	t.Helper()
	for _, p := range parsed[api.Status](t, bodyOf(t, node+"/status")).Problems {
		lines += p.Kind + ": " + p.Text + "\n"
	}
	return lines
}

func bodyOf(t *testing.T, url string) string {
	t.Helper()
	response, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body) // the caller misses what is lost
	return string(body)
}

func awaitProblems(t *testing.T, node string, patterns ...string) {
	t.Helper()
	awaitTrue(t, func() string {
		problems := problemsOf(t, node)
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(problems) {
				return fmt.Sprintf("no %q in the problems:\n%s", pattern, problems)
			}
		}
		return ""
	})
}

func TestStatusHasTheSecretFaultsOfNodesAndRouters(t *testing.T) {
	cleanEnvironment(t)
	const key, token = "00112233445566778899aabbccddeeff", "secret-for-admin"
	keyFile, tokenFile := inputFile(t, key), inputFile(t, token)
	node := serve(t, "--name", "n1", "--key-file", keyFile)
	cert, certKey := certificateUntil(t, time.Now().Add(20*24*time.Hour))
	certFile, certKeyFile := inputFile(t, cert), inputFile(t, certKey)
	beside(t, "proxy", "--server", node, "--listen", "127.0.0.1:0", "--router-name", "r1", "--token-file", tokenFile,
		"--tls-cert-file", certFile, "--tls-key-file", certKeyFile)
	awaitProblems(t, node, `certificate_expiring: the router r1 .*--tls-cert-file`)

	rewrite(t, keyFile, key+key+key)
	rewrite(t, tokenFile, "# "+token)
	cert, certKey = certificateUntil(t, time.Now().Add(-time.Hour))
	rewrite(t, certFile, cert)
	rewrite(t, certKeyFile, certKey)
	awaitProblems(t, node, `secret_invalid: n1 .*--key-file .*line 1`, `secret_invalid: the router r1 .*--token-file`, `certificate_expired: the router r1`)
	if want := `kvcluster_secret_invalid{flag="--key-file"} 1`; !strings.Contains(bodyOf(t, node+"/metrics"), want) {
		t.Errorf("the node's metrics lack %s", want)
	}

	rewrite(t, keyFile, key)
	rewrite(t, tokenFile, token)
	cert, certKey = selfSigned(t)
	rewrite(t, certFile, cert)
	rewrite(t, certKeyFile, certKey)
	awaitProblems(t, node, `^$`)
}

func TestRouterReloadsTheEnginesKey(t *testing.T) {
	cleanEnvironment(t)
	var seen sync.Map
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen.Store(r.Header.Get("Authorization"), true)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	t.Cleanup(engine.Close)
	keyFile := inputFile(t, "first")
	beside(t, "proxy", engine.URL, "--listen", "127.0.0.1:0", "--node-listen", "127.0.0.1:0", "--engine-key-file", keyFile, "--refresh", "100ms")
	for _, key := range []string{"first", "second"} {
		rewrite(t, keyFile, key)
		awaitTrue(t, func() string {
			if _, ok := seen.Load("Bearer " + key); !ok {
				return "the engine has not received the " + key + " key"
			}
			return ""
		})
	}
}

// The manual's steps must not depend on a file's last newline, or on the line that has the key.
func TestKeyRotationOfTheManual(t *testing.T) {
	manual, err := os.ReadFile("../../docs/security.md")
	if err != nil {
		t.Fatal(err)
	}
	steps := regexp.MustCompile("(?m)^\\d\\. [^`\n]*`([^`]*/etc/kvcluster/cluster.key[^`]*)`").FindAllStringSubmatch(string(manual), -1)
	oldKey, newKey := strings.Repeat("1", 32), strings.Repeat("2", 32)
	want := [][]string{{oldKey, newKey}, {newKey, oldKey}, {newKey}}
	if len(steps) != len(want) {
		t.Fatalf("the manual has %d commands; want %d", len(steps), len(want))
	}
	for _, layout := range []string{"%s\n", "%s", "# production\n\n%s\r\n"} {
		dir := t.TempDir()
		for name, key := range map[string]string{"installed": oldKey, "old.key": oldKey, "new.key": newKey} {
			rewrite(t, filepath.Join(dir, name), fmt.Sprintf(layout, key))
		}
		for i, step := range steps {
			command := exec.Command("sh", "-c", strings.NewReplacer("sudo ", "", "/etc/kvcluster/cluster.key", "installed").Replace(step[1]))
			command.Dir = dir
			if out, err := command.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", step[1], err, out)
			}
			content, _ := os.ReadFile(filepath.Join(dir, "installed")) // ParseKeys refuses an empty file
			keys, err := auth.ParseKeys(content)
			if !slices.EqualFunc(keys, want[i], func(key []byte, hex string) bool { return fmt.Sprintf("%x", key) == hex }) {
				t.Errorf("layout %q after %s: keys %x, %v; want %s", layout, step[1], keys, err, want[i])
			}
		}
	}
}

func TestTextNeverBecomesAKey(t *testing.T) {
	cleanEnvironment(t)
	for _, text := range []string{
		"# replace with the cluster key.\n", "#TODO: add a key", "\ufeff# key follows", "# cl\xe9 du cluster", "\xff\xfe#\x00 \x00t\x00o\x00d\x00o\x00\n\x00",
		"<the cluster's key here>", "00112233445566778899aabb", "                ",
	} {
		if code, _, errs := kvcluster(t, "token", "query", "--key-file", inputFile(t, text)); code != exitUsage || !strings.Contains(errs, "openssl rand") {
			t.Errorf("%q: exit code %d, %q", text, code, errs)
		}
	}
}

func TestStatusHasTheSecretFaultsOfDiscovery(t *testing.T) {
	cleanEnvironment(t)
	node, keyFile := serve(t), inputFile(t, "key")
	log := newFakeAPIServer(t).discover(t, node, "--engine-key-file", keyFile)
	eventually(t, "discover has read its key", func() bool { return strings.Contains(log.String(), "watching pods") })
	for range 2 {
		rewrite(t, keyFile, "# key")
		awaitProblems(t, node, `^secret_invalid: .*discover.* --engine-key-file .*\n$`)
		rewrite(t, keyFile, "key")
		awaitProblems(t, node, `^$`)
	}
	if routers := parsed[api.RoutingSummary](t, bodyOf(t, node+"/routing")).Routers; len(routers) > 0 {
		t.Errorf("without a fault, discover counts as a router: %+v", routers)
	}
}
