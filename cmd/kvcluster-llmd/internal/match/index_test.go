package match

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestRequestsSkipAFailingIndexUntilAProbeSucceeds(t *testing.T) {
	for name, fail := range map[string]func(*node){
		"stalled": func(n *node) { n.stalled = true },
		"failing": func(n *node) { n.status = http.StatusServiceUnavailable },
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode()
			f := open(t, serve(t, n))
			f.Routed(f.match(request(50), b), b)
			n.change(func() { fail(n) })
			f.cfg.Timeout = Duration(10 * time.Millisecond)
			for range maxFailures + 2 {
				if got := f.match(request(50), a, b).Matches; got[0] != (Match{BlockSize: 4, Total: 12}) || got[1].Credited != 12 {
					t.Errorf("during the outage: %+v", got)
				}
				f.probe(t.Context())
			}
			f.expect("queries_total", failed, maxFailures)
			f.expect("queries_total", skipped, 2)
			f.expect("index_available", "", 0)

			n.change(func() { n.stalled, n.status = false, 0 })
			f.cfg.Timeout = Duration(maxTimeout)
			f.probe(t.Context())
			if m := f.match(request(50), a).Matches[0]; m.Disk != 12 {
				t.Errorf("after the outage: %+v", m)
			}
			f.expect("index_available", "", 1)
		})
	}
}

func TestClientsCannotCauseAnOutage(t *testing.T) {
	n := newNode()
	n.status = http.StatusBadRequest
	f := open(t, serve(t, n))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for range maxFailures {
		f.match(request(50), a)
	}
	for range maxFailures {
		f.Match(ended, request(50), []Address{a})
	}
	f.expect("queries_total", rejected, maxFailures)
	f.expect("index_available", "", 1)
}

func TestRefusedQueriesBeginNoOutage(t *testing.T) {
	n := newNode()
	n.full = true
	f := open(t, serve(t, n))
	for range 2 * maxFailures {
		f.match(request(50), a)
	}
	f.expect("queries_total", overloaded, 2*maxFailures)
	f.expect("index_available", "", 1)
}

func TestMarkedScoresAreUsedAndCounted(t *testing.T) {
	n := newNode()
	f := open(t, serve(t, n))
	for _, outcome := range []string{partial, stale} {
		n.change(func() { n.scores.Partial, n.scores.Stale = outcome == partial, outcome == stale })
		if m := f.match(request(50), a).Matches[0]; m.Disk != 12 {
			t.Errorf("%s: %+v", outcome, m)
		}
		f.expect("queries_total", outcome, 1)
	}
}

func TestPickerStartsWithoutTheIndexAndFindsItLater(t *testing.T) {
	n := newNode()
	n.token = "unknown"
	x, err := New(t.Context(), serve(t, n), prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	first := func() Match { return x.Match(t.Context(), request(50), []Address{a}).Matches[0] }
	if m := first(); m != (Match{BlockSize: defaultBlockSize, Total: 3}) {
		t.Errorf("without workers: %+v", m)
	}
	n.change(func() { n.token = "" })
	for deadline := time.Now().Add(time.Minute); first().Disk == 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the workers were not listed again")
		}
	}
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestTLSAndRotatingToken(t *testing.T) {
	n, dir := newNode(), t.TempDir()
	server := httptest.NewTLSServer(n)
	defer server.Close()
	cfg := Config{Server: server.Listener.Addr().String(), Timeout: Duration(maxTimeout), TokenFile: write(t, filepath.Join(dir, "token"), "first")}
	cfg.CAFile = write(t, filepath.Join(dir, "ca"), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	f := open(t, cfg)
	for _, step := range []struct{ file, token string }{{"first", "first"}, {"# rotated\r\n\r\nsecond\r\nfirst\r\n", "second"}, {"", "second"}} {
		write(t, cfg.TokenFile, step.file)
		n.change(func() { n.token = step.token })
		f.refresh(t.Context())
		if m := f.match(request(50), a).Matches[0]; m.Disk != 12 {
			t.Errorf("token file %q: %+v", step.file, m)
		}
	}
}

func TestBadParametersNameTheRemedy(t *testing.T) {
	junk := write(t, filepath.Join(t.TempDir(), "junk"), "secret with spaces")
	for parameters, want := range map[string]string{
		`{}`:                                         "server is missing",
		`{"server":"ftp://n"}`:                       "not a URL like",
		`{"server":"n","timeout":"100"}`:             "such as 100ms",
		`{"server":"n","timeout":"0s"}`:              "expected more than 0",
		`{"server":"n","credit":"-1s"}`:              "0s for none",
		`{"server":"n","caFile":"` + junk + `"}`:     "expected PEM",
		`{"server":"n","tokenFile":"` + junk + `"}`:  "does not begin with a token",
		`{"server":"n","tokenFile":"` + junk + `x"}`: "no such file",
	} {
		cfg := Defaults()
		err := json.Unmarshal([]byte(parameters), &cfg)
		if err == nil {
			_, err = newIndex(cfg, prometheus.NewRegistry(), nil)
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: error %v, want %q", parameters, err, want)
		}
	}
}

func TestTokenFileInUTF16(t *testing.T) {
	if token, ok := firstToken([]byte("\xff\xfea\x00b\x00\r\x00\n\x00")); !ok || token != "ab" {
		t.Errorf("token %q", token)
	}
}

func FuzzFirstToken(f *testing.F) {
	f.Add("\ufeff# comment\r\n\r\n abc== \nnext")
	f.Add("a\rb")
	f.Fuzz(func(t *testing.T, file string) {
		token, ok := firstToken([]byte(file))
		if ok && (token == "" || !strings.Contains(strings.ReplaceAll(file, "\x00", ""), token) || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' })) {
			t.Errorf("token %q is not fit for a header", token)
		}
	})
}
