//go:build ondemand

package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	dynamoResources = "/apis/nvidia.com/v1alpha1/namespaces/plain/dynamoworkermetadatas"
	endpointSlices  = "/apis/discovery.k8s.io/v1/namespaces/plain/endpointslices"
)

// dynamoSite has the chart's query servers beside one pod with a mock worker and a mock of Dynamo's indexer.
type dynamoSite struct {
	*fakeKubelet
	uid      string // of that pod
	frontend dynamo.Caller
}

// TestKubernetesDynamo rolls and evicts the query servers in each role, with the chart's probes, budget and Role.
func TestKubernetesDynamo(t *testing.T) {
	s := &dynamoSite{fakeKubelet: &fakeKubelet{
		controlPlane: startControlPlane(t),
		binary:       *kubernetesBinary,
		hosts:        *kubernetesHosts,
		running:      map[string]*runningPod{},
	}}
	defer s.frontend.Close()
	s.prepare()
	s.startDynamo()
	const theirs, ours = "kvcluster 0, Dynamo 1", "kvcluster 2, Dynamo 0"
	s.roll("dynamo.enabled=true,dynamo.shadow=true", theirs)
	s.roll("dynamo.env.ROUND=1", theirs)
	s.evictOne(theirs)

	s.switchTo("kvcluster")
	s.roll("dynamo.env.ROUND=2", ours)
	s.install("kvcluster", "plain", "--set", "dynamo.replicas=0")
	s.awaitServers("the last to stop returns the traffic", 0, nil, theirs)
	s.roll("dynamo.replicas=2", ours)

	s.switchTo("dynamo")
	s.roll("dynamo.shadow=false", theirs) // which makes them standbys
	s.evictOne(theirs)
}

// mockRecords starts the mocks, and returns the data of their resource.
func (s *dynamoSite) mockRecords() map[string]object {
	data := map[string]object{}
	for key, record := range mockDynamo(s.T, "127.0.0.1") {
		bucket, name, _ := strings.Cut(key, "/")
		field := strings.NewReplacer("instances", "endpoints", "mdc", "model_cards").Replace(bucket)
		if data[field] == nil {
			data[field] = object{}
		}
		data[field][name] = record
	}
	return data
}

func (s *dynamoSite) startDynamo() {
	s.api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json.RawMessage(`{"metadata":{"name":"dynamoworkermetadatas.nvidia.com"},
"spec":{"group":"nvidia.com","scope":"Namespaced","names":{"plural":"dynamoworkermetadatas","kind":"DynamoWorkerMetadata"},
"versions":[{"name":"v1alpha1","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}]}}`), nil)
	var pod podObject
	s.api("POST", "/api/v1/namespaces/plain/pods", json.RawMessage(`{"metadata":{"name":"theirs"},"spec":{"containers":[{"name":"main","image":"none",
"securityContext":{"runAsNonRoot":true,"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"seccompProfile":{"type":"RuntimeDefault"}}}]}}`), &pod)
	s.uid = pod.Metadata.UID
	resource := object{
		"apiVersion": "nvidia.com/v1alpha1",
		"kind":       "DynamoWorkerMetadata",
		"metadata":   object{"name": "theirs", "ownerReferences": []object{{"apiVersion": "v1", "kind": "Pod", "name": "theirs", "uid": s.uid}}},
		"spec":       object{"data": s.mockRecords()},
	}
	s.poll("Dynamo is announced", func() error {
		_, err := s.send("POST", apiServer+dynamoResources, s.token, resource, nil)
		return err
	})
	s.api("POST", endpointSlices, object{"addressType": "IPv4", "metadata": object{"name": "all", "labels": object{"nvidia.com/dynamo-discovery-enabled": "true"}}}, nil)
}

func (s *dynamoSite) servers() map[string]*runningPod {
	pods := maps.Clone(s.running)
	maps.DeleteFunc(pods, func(name string, _ *runningPod) bool { return !strings.HasPrefix(name, "kvcluster-dynamo-") })
	return pods
}

// publishReadiness stands in for the EndpointSlice controller, which refuses loopback addresses. It returns the ready pods.
func (s *dynamoSite) publishReadiness() (uids map[string]string) {
	uids = map[string]string{"theirs": s.uid}
	for name, p := range s.servers() {
		if p.ready && !p.terminated {
			uids[name] = p.Metadata.UID
		}
	}
	var endpoints []object
	for name, uid := range uids {
		endpoints = append(endpoints, object{"addresses": []string{"10.0.0.1"}, "conditions": object{"ready": true}, "targetRef": object{"kind": "Pod", "name": name, "uid": uid}})
	}
	s.api("PATCH", endpointSlices+"/all", object{"endpoints": endpoints}, nil)
	return uids
}

// queryRecords sends a query to each query server that a frontend would, and counts the records.
func (s *dynamoSite) queryRecords(ready map[string]string) string {
	var list json.RawMessage
	s.api("GET", dynamoResources, nil, &list)
	var ours, theirs int
	for _, item := range gjson.GetBytes(list, "items").Array() {
		switch name := item.Get("metadata.name").Str; {
		case ready[name] == "" || !strings.Contains(item.Get("spec.data.endpoints").Raw, dynamo.QueryEndpoint):
		case name == "theirs":
			theirs++
		default:
			ours++
			s.query(item.Get(`spec.data.endpoints.@values.#(endpoint=="` + dynamo.QueryEndpoint + `").transport.tcp`).Str)
		}
	}
	return fmt.Sprintf("kvcluster %d, Dynamo %d", ours, theirs)
}

func (s *dynamoSite) query(target string) {
	ctx, cancel := context.WithTimeout(s.Context(), time.Second)
	defer cancel()
	_, _ = mockdynamo.Ask(ctx, &s.frontend, target, "tiny", nil) // the pod may stop first
}

// awaitServers waits for n ready query servers, of which none is old.
func (s *dynamoSite) awaitServers(what string, n int, old map[string]*runningPod, want string) {
	s.Helper()
	s.await(what, func() error {
		got := s.queryRecords(s.publishReadiness())
		for name, p := range s.servers() {
			if old[name] != nil || !p.ready {
				return fmt.Errorf("%s is old or unready", name)
			}
		}
		return expect(len(s.servers()) == n && got == want, "%d pods; records: %s", len(s.servers()), got)
	})
}

func (s *dynamoSite) roll(values, records string) {
	s.Helper()
	old := s.servers()
	s.install("kvcluster", "plain", "--set", values)
	s.awaitServers("the rollout of "+values+" ends", 2, old, records)
}

func (s *dynamoSite) anyServer() *runningPod {
	for _, p := range s.servers() {
		return p
	}
	return nil
}

func (s *dynamoSite) evictOne(records string) {
	s.Helper()
	p := s.anyServer()
	s.await("a query server is evicted", func() error {
		_, err := s.send("POST", apiServer+p.path()+"/eviction", s.token, object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.Metadata.Name}}, nil)
		return err
	})
	s.awaitServers("it is replaced", 2, map[string]*runningPod{p.Metadata.Name: p}, records)
}

func (s *dynamoSite) switchTo(side string) {
	s.Helper()
	cmd := exec.Command(s.binary, "switch", "--to", side)
	cmd.Env = s.anyServer().Env
	out, err := cmd.CombinedOutput()
	s.Logf("%s", out)
	s.check(err)
}
