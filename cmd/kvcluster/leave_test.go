package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// A supervisor may restart a node as soon as it has left. The leave command then sees an active member with a
// new boot ID, and finishes. A node that restarts while it is still leaving has not left.
func TestLeaveEndsWhenTheMemberIsBack(t *testing.T) {
	seen := []string{ // the boot ID and phase of n1 at each poll; the last one repeats
		"1 active", "1 leaving", "2 leaving", "3 active",
	}
	var polls atomic.Int64
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusAccepted)
			_, _ = w.Write([]byte("{}"))
			return
		}
		boot, phase, _ := strings.Cut(seen[min(int(polls.Add(1)), len(seen))-1], " ")
		fmt.Fprintf(w, `[{"name":"n1","phase":%q,"boot":%q,"alive":true}]`, phase, boot)
	}))
	defer node.Close()
	var out, errs strings.Builder
	if code := run(t.Context(), []string{"leave", "n1", "--wait", "5s", "--server", node.URL}, &out, &errs); code != exitOK || !strings.Contains(out.String(), "n1 has left") {
		t.Errorf("exit code %d, %s%s", code, &out, &errs)
	}
	if n := int(polls.Load()); n != len(seen) {
		t.Errorf("it was over after %d looks, want %d", n, len(seen))
	}
}
