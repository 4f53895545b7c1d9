package main

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
)

func TestPullAddressReachesRoutersAndExports(t *testing.T) {
	cleanEnvironment(t)
	var path atomic.Value
	path.Store("")
	engine := startEngineWithPath(t, &path).URL
	node := serve(t)
	index, err := client.New(node, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var list *client.WorkerList
	for _, step := range []struct {
		flags []string
		want  string
	}{
		{nil, ""},
		{[]string{"--pull-address", ":7777"}, ":7777"},
		{nil, ":7777"},
		{[]string{"--pull-address", "127.0.0.2:7777"}, "127.0.0.2:7777"},
		{[]string{"--pull-address", ""}, ""},
	} {
		ok(t, append([]string{"register", engine, "-s", node}, step.flags...)...)
		if list, err = index.RoutingWorkers(t.Context(), "", list); err != nil {
			t.Fatal(err)
		}
		if got := list.Workers[0].Listeners["0"].PullAddress; got != step.want {
			t.Errorf("after %q, a router sees %q, want %q", step.flags, got, step.want)
		}
		if exported := ok(t, "export", "-s", node); strings.Contains(exported, `"pull_address": "`+step.want+`"`) != (step.want != "") {
			t.Errorf("after %q, exported %s", step.flags, exported)
		}
	}
}

// The engine keeps its blocks, because its worker is not registered anew.
func TestDiscoveryFollowsThePullAddress(t *testing.T) {
	cleanEnvironment(t)
	var path atomic.Value
	path.Store("")
	ip, port, _ := net.SplitHostPort(startEngineWithPath(t, &path).Listener.Addr().String())
	node, kube := serve(t), newFakeAPIServer(t)
	pod := fakePod{namespace: "a", name: "e", uid: "1", ip: ip}
	pod.annotations = map[string]string{"kvcluster/http-port": port, "kvcluster/pull-address": ":7777"}
	kube.apply("ADDED", pod)
	log := kube.discover(t, node)
	awaitOutput(t, `"pull_address": ":7777"`, true, "export", "-s", node)
	pod.annotations = map[string]string{"kvcluster/http-port": port}
	kube.apply("MODIFIED", pod)
	awaitOutput(t, "pull_address", false, "export", "-s", node)
	if text := log.String(); strings.Contains(text, "unregistered") {
		t.Error(text)
	}
}
