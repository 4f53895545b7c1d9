//go:build ondemand

package dynamo

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
)

// callEtcd uses etcd's JSON gateway, as root once there is a password.
func (s *site) callEtcd(method string, body object) gjson.Result {
	s.Helper()
	var token string
	if s.etcdPassword != "" {
		login, err := postAs("", s.etcdURL+"/v3/auth/authenticate", object{"name": "root", "password": s.etcdPassword})
		must(s.T, err)
		token = login.Get("token").Str
	}
	res, err := postAs(token, s.etcdURL+"/v3/"+method, body)
	must(s.T, err)
	return res
}

func (s *site) queryRecords() []gjson.Result {
	const prefix = "v1/instances/dynamo/backend/kv_indexer_query"
	return s.callEtcd("kv/range", object{"key": []byte(prefix + "/"), "range_end": []byte(prefix + "0")}).Get("kvs").Array()
}

// listInEtcd adds a mock worker that holds five blocks of the prompt with its ID.
func (s *site) listInEtcd(id uint64) {
	w := newWorker(s.T, s.TempDir(), "dynamo", mockdynamo.Identity{Worker: id, Publisher: id})
	w.Record(store(id, 0, 5))
	for key, record := range w.listing.Records() {
		value, _ := json.Marshal(record)
		s.callEtcd("kv/put", object{"key": []byte("v1/" + key), "value": value})
	}
}

// awaitServed requires that a worker of listInEtcd is scored, and the query server announced, within a limit.
func (s *site) awaitServed(ours queryServer, id uint64, limit time.Duration) {
	s.Helper()
	began := time.Now()
	await(s.T, "the worker is served", func() error {
		return expect("records and scores", fmt.Sprint(len(s.queryRecords()), ask(s.T, ours.target, model, chain(id, 5))), fmt.Sprint(1, device(id, 5)))
	})
	if s.Logf("served after %v", time.Since(began)); time.Since(began) > limit {
		s.Errorf("that is more than %v", limit)
	}
}

func TestRealEtcdLosesItsData(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.listInEtcd(1)
	ours := s.startQueryServer("ours", "")
	s.awaitServed(ours, 1, time.Minute)
	for id := range uint64(2) {
		s.etcd.Kill()
		must(t, os.RemoveAll(s.dir+"/etcd"))
		s.startEtcd()
		s.listInEtcd(2 + id)
		s.awaitServed(ours, 2+id, 15*time.Second)
	}
}

func TestRealEtcdRevokesTheLease(t *testing.T) {
	s, node := newSite(t, "etcd", 16), startNode(t, 0)
	s.listInEtcd(1)
	ours := s.startQueryServer("ours", node)
	s.awaitServed(ours, 1, time.Minute)
	for range 3 {
		s.callEtcd("lease/revoke", object{"ID": s.queryRecords()[0].Get("lease").Str})
		s.awaitServed(ours, 1, time.Second)
	}
	awaitProblem(t, connect(t, node), "lease was revoked")
}

// etcd 3.4 refuses to renew a login.
func TestRealEtcdForgetsTheLogin(t *testing.T) {
	s := newSite(t, "etcd", 16)
	s.callEtcd("auth/user/add", object{"name": "root", "password": "test"})
	s.callEtcd("auth/user/grant", object{"user": "root", "role": "root"})
	s.callEtcd("auth/enable", object{})
	s.etcdPassword, s.env = "test", append(s.env, "ETCD_AUTH_USERNAME=root", "ETCD_AUTH_PASSWORD=test", "ETCD_LEASE_TTL=10")
	s.listInEtcd(1)
	ours := s.startQueryServer("ours", "")
	for id := range uint64(2) {
		s.listInEtcd(10 + id) // a restart repeats the logins that follow the last write
		s.etcd.Stop()
		await(t, "it is unready without etcd", func() error {
			return expect("unready", connect(t, ours.monitoring).Get(t.Context(), "/ready", nil, new([]byte)) != nil, true)
		})
		s.startEtcd()
		time.Sleep(14 * time.Second) // a lease that is not renewed has then expired
		s.listInEtcd(2 + id)
		s.awaitServed(ours, 2+id, 15*time.Second)
		must(t, ours.AwaitHTTP(t.Context(), ours.monitoring+"/ready"))
	}
}

// A sidecar shares the resource of a Dynamo process, and has only the permissions of the chart's Role.
func TestRealSidecarWithTheChartsRole(t *testing.T) {
	s := newSite(t, "kubernetes", 16)
	const rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/"
	name := object{"name": limitedUser}
	s.create(rbac+"roles", object{"metadata": name, "rules": []object{
		{"apiGroups": []string{"nvidia.com"}, "resources": []string{"dynamoworkermetadatas"}, "verbs": []string{"list", "watch", "create", "patch"}},
		{"apiGroups": []string{"discovery.k8s.io"}, "resources": []string{"endpointslices"}, "verbs": []string{"list", "watch"}},
	}})
	s.create(rbac+"rolebindings", object{"metadata": name, "roleRef": object{"kind": "Role", "name": limitedUser}, "subjects": []object{{"kind": "User", "name": limitedUser}}})
	addPod, pod, node := s.addPod, s.addPod("shared"), startNode(t, 0)
	s.addPod = func(string) []string { return pod }
	s.mocker("worker", 1, "")
	s.addPod = addPod
	first := s.startQueryServer("first", node)
	awaitActive(t, connect(t, node), 2) // so the resource exists
	first.Stop()
	s.run("sidecar", append(pod, "KUBECONFIG="+s.dir+"/kubeconfig-"+limitedUser), *ourBinary, "dynamo", "--server", node)
	s.startFrontend()
	s.checkRepeats()
}

// The nodes give up waiting for a dump after some minutes. The rank is then active, but its cache is unknown.
func TestRealWorkerWithoutDumpsIsNotLoaded(t *testing.T) {
	root, server := t.TempDir(), startNode(t, 0)
	w, theirs := newWorker(t, t.TempDir(), "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11}), newIndexer(t, root)
	w.Record(store(1, 0, 5))
	w.listing.Recovery = theirs.Addr().String() // whose response is no dump
	must(t, mockdynamo.Write(root, w.listing.Records()))
	runQueryServer(t, root, server, 0)
	for i := range uint64(100) {
		w.publish(store(2+i, 0, 1))
		time.Sleep(time.Second)
	}
	awaitActive(t, connect(t, server), 1)
	time.Sleep(5 * time.Second)
	awaitAnnounced(t, root, theirs.target)
}
