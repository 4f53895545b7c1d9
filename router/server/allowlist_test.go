package server

import (
	"strings"
	"testing"
)

func TestAllowList(t *testing.T) {
	list, err := ParseAllowList([]string{"10.1.0.0/16", " 192.0.2.7", "fd00::/8", "Engine-0.", "*.pods.example", ""})
	if err != nil {
		t.Fatal(err)
	}
	for endpoint, want := range map[string]bool{
		"tcp://10.1.2.3:1": true, "tcp://192.0.2.7:1": true, "tcp://[fd00::1]:1": true, "tcp://[::ffff:10.1.0.1]:1": true,
		"tcp://engine-0:1": true, "tcp://A.b.Pods.example.:1": true,
		"tcp://10.2.0.1:1": false, "tcp://192.0.2.8:1": false, "tcp://[::ffff:10.2.0.1]:1": false, "tcp://[fd00::1%eth0]:1": false,
		"tcp://010.1.2.3:1": false, "tcp://10.1.2.3.example:1": false, "tcp://10.1.2.3;other:1": false, "tcp://other;a.pods.example:1": false,
		"tcp://pods.example:1": false, "tcp://xpods.example:1": false, "tcp://x.engine-0:1": false, "tcp://other\x00.pods.example:1": false,
		"tcp://*:1": false, "ipc:///tmp/engine": false, "inproc://engine-0": false,
	} {
		if got := list.allowsEndpoint(endpoint); got != want {
			t.Errorf("%q: allowed = %v", endpoint, got)
		}
	}
	if local, _ := ParseAllowList([]string{"ipc", "bind"}); !local.allowsEndpoint("ipc:///tmp/engine") || !local.allowsEndpoint("tcp://*:1") || local.allowsEndpoint("tcp://ipc:1") {
		t.Errorf("ipc and bind: %+v", local)
	}
	for _, entry := range []string{"10.0.0.0/33", "10.0.0", "*", "a.*", "h:5557", "tcp://h", "a b"} {
		if _, err := ParseAllowList([]string{entry}); err == nil || !strings.Contains(err.Error(), entry) {
			t.Errorf("entry %q: %v", entry, err)
		}
	}

	f := setup(t, Config{Access: Access{Engines: list}})
	const worker = `{"instance_id":1,"model_name":"m","block_size":4,`
	for _, fields := range []string{
		`"endpoint":"tcp://127.0.0.1:1"}`,
		`"endpoint":"tcp://engine-0:1","replay_endpoint":"tcp://127.0.0.1:2"}`,
		`"endpoint":"tcp://engine-0:1","serving_url":"http://127.0.0.1:3"}`,
		`"endpoint":"tcp://engine-0:1","pool_url":"http://127.0.0.1:3"}`,
		`"endpoint":"tcp://engine-0:1","pool_standbys":"tcp://engine-0:2,tcp://127.0.0.1:3"}`,
		`"endpoint":"tcp://127.0.0.1:1","pool_parts":1}`,
		`"endpoint":"tcp://engine-0:1","pull_address":"127.0.0.1:3"}`,
	} {
		if a := f.mustPost("/register", worker+fields, 403); !strings.Contains(a.body, "--allow-engines") {
			t.Error(a.body)
		}
	}
	f.mustPost("/register", worker+`"endpoint":"tcp://engine-0:1","replay_endpoint":"tcp://10.1.0.1:2","serving_url":"http://engine-0:3"}`, 201)
}

func FuzzAllowList(f *testing.F) {
	f.Add("*.pods.example", "tcp://a.pods.example:1")
	f.Add("10.0.0.0/8", "tcp://[::ffff:10.0.0.1]:1")
	f.Fuzz(func(t *testing.T, entry, endpoint string) {
		list, err := ParseAllowList([]string{entry})
		if err == nil && list.allowsEndpoint(endpoint) && !list.bind && !list.ipc && !strings.HasPrefix(endpoint, "tcp://") || (&AllowList{}).allowsEndpoint(endpoint) {
			t.Errorf("%q allows %q", entry, endpoint)
		}
	})
}
