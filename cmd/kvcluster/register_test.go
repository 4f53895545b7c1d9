package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// A worker can be registered right after its node was launched. The command waits for the node, up to
// --timeout.
func TestRegisterAtStartingNode(t *testing.T) {
	cleanEnvironment(t)
	var requests atomic.Int32
	serves := int32(3)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) < serves {
			w.Header().Set("X-Kvcluster-Starting", "true")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = w.Write([]byte(`{"node":"n1","waiting_for":"two voters"}`))
			return
		}
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte(`{"status":"ok"}`))
	}))
	defer node.Close()
	register := []string{"register", "7", "tcp://h:1", "-m", "m", "-b", "16", "-s", node.URL}
	code, out, errs := kvcluster(t, register...)
	if code != exitOK || !strings.Contains(out, "registered 7") || strings.Count(errs, "two voters") != 1 {
		t.Errorf("exit code %d, %q, %q", code, out, errs)
	}
	serves = 1 << 30
	if code, _, errs = kvcluster(t, append(register, "--timeout", "1s")...); code != exitNoServer || !strings.Contains(errs, "two voters") {
		t.Errorf("one that never starts: exit code %d, %q", code, errs)
	}
}

func TestRegisterNamesTheKeyFlag(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
	defer engine.Close()
	if code, _, errs := kvcluster(t, "register", engine.URL, "-s", engine.URL); code != exitFailed || !strings.Contains(errs, "--engine-key-file") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}

func TestRegisterBeforeTheEngineServes(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer engine.Close()
	if code, _, errs := kvcluster(t, "register", engine.URL, "-s", engine.URL); code != exitFailed || !strings.Contains(errs, "has loaded its model") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}
