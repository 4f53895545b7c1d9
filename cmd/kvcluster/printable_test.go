package main

import (
	"net/http"
	"strings"
	"testing"
	"unicode"
)

// Control characters in a worker's registration never reach an operator's terminal.
func TestNamesDoNotReachTheTerminalRaw(t *testing.T) {
	url := serve(t)
	res, err := http.Post(url+"/register", "application/json", strings.NewReader(
		`{"instance_id":"\u001b[2Jw\t1\n","model_name":"m\u001b[31m","routing_group":"g\r","block_size":4,"endpoint":"ipc:///nowhere\u001b[1m"}`))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusCreated {
		t.Fatalf("register: %s", res.Status)
	}
	for _, args := range [][]string{
		{"status"},
		{"workers"},
		{"top", "--count", "1"},
		{"query", "--tokens", "1,2,3,4", "-m", "m"},
		{"query", "--tokens", "1,2,3,4", "-m", "m\x1b[31m", "-g", "g\r"},
		{"query", "--tokens", "1,2,3,4", "-m", "m\x1b[31m", "-g", "g\r", "--explain", "--instance", "\x1b[2Jw\t1\n"},
		{"register", "\x1b[2Jw\t1\n", "tcp://127.0.0.1:5557", "-m", "m\x1b[31m", "-b", "4"},
		{"unregister", "\x1b[2Jw\t1\n", "-m", "m"},
	} {
		_, out, errs := kvcluster(t, append(args, "--server", url)...)
		if out+errs == "" {
			t.Errorf("%q says nothing", args)
		}
		if i := strings.IndexFunc(out+errs, func(r rune) bool { return unicode.IsControl(r) && r != '\n' }); i >= 0 {
			t.Errorf("%q prints a control character: %q", args, (out + errs)[max(0, i-40):])
		}
	}
	if out := ok(t, "workers", "--server", url); !strings.Contains(out, `"\x1b[2Jw\t1\n"`) {
		t.Errorf("the worker is not named:\n%s", out)
	}
}
