package main

import (
	"strings"
	"testing"
)

func TestRegisterPool(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	register := func(args ...string) []string {
		return append([]string{"register", "-m", "m", "-b", "16", "-s", node}, args...)
	}
	for _, want := range []string{"registered", "already registered"} {
		for _, args := range [][]string{
			register("plain", "ipc:///nonexistent/a", "--mooncake"),
			register("described", "ipc:///nonexistent/a", "--pool-model", "tag_m", "--pool-parts", "4"),
		} {
			if text := ok(t, args...); !strings.HasPrefix(text, want) {
				t.Errorf("%v: %s", args, text)
			}
		}
	}
	if text := ok(t, "export", "-s", node); strings.Count(text, `"type": "Mooncake"`) != 2 || !strings.Contains(text, `"pool_parts": 4`) {
		t.Errorf("exported %s", text)
	}
	if code, _, errs := kvcluster(t, register("p", "http://127.0.0.1:1", "--mooncake")...); code != exitUsage || !strings.Contains(errs, "--pool-url") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}
