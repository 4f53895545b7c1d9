//go:build ondemand

package dynamo

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/transport"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

var recordTo = flag.String("record", "", "write the recording to this file")

type collector struct {
	transport.NopHandler
	messages chan [][]byte
}

func (c collector) OnMessage(frames [][]byte) {
	var own [][]byte
	for _, f := range frames {
		own = append(own, bytes.Clone(f))
	}
	c.messages <- own
}

func (s *site) subscribe(endpoint string) chan [][]byte {
	network, err := zmq.New(zmq.Config{})
	must(s.T, err)
	loop, err := network.NewLoop("recorder")
	must(s.T, err)
	ctx, stop := context.WithCancel(context.Background())
	s.Cleanup(func() { stop(); network.Close() })
	go func() { _ = loop.Run(ctx) }()
	c := collector{messages: make(chan [][]byte, 1000)}
	loop.Post(func() { _, _ = loop.Subscribe(transport.SubscribeConfig{Endpoint: endpoint}, c) })
	return c.messages
}

// capture returns a listener's address, and what the first connection to it sends within two seconds.
func (s *site) capture() (string, chan []byte) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(s.T, err)
	got := make(chan []byte, 1)
	go func() {
		defer l.Close()
		var data []byte
		if conn, err := l.Accept(); err == nil {
			_ = conn.SetDeadline(time.Now().Add(2 * time.Second))
			data, _ = io.ReadAll(conn)
			conn.Close()
		}
		got <- data
	}()
	return l.Addr().String(), got
}

// One rank with a tiny cache serves a few prompts. CI checks the parsers and the mock workers against the result.
func TestRealRecording(t *testing.T) {
	s := newSite(t, "file", 16)
	s.mocker("worker", 1, "--data-parallel-size 1 --num-gpu-blocks-override 8 --num-host-blocks 12")
	theirs := s.servedIndexer()
	s.startFrontend()
	r := mockdynamo.Recording{Records: map[string]json.RawMessage{}}
	var source, channel gjson.Result
	paths, _ := filepath.Glob(s.dir + "/store/v1/*/*")
	for _, path := range paths {
		data, _ := os.ReadFile(path)
		record := gjson.ParseBytes(data)
		switch kind, events := record.Get("type").Str, record.Get("topic").Str == plane.Topic; {
		case kind == "EventSource" && events:
			source = record
		case kind == "EventChannel" && events:
			channel = record
		case kind != "Model" && record.Get("endpoint").Str != plane.QueryEndpoint:
			continue
		}
		r.Records[strings.TrimPrefix(path, s.dir+"/store/")] = bytes.ReplaceAll(data, []byte(s.dir), nil)
	}
	messages := s.subscribe(channel.Get("transport.config.endpoint").Str)
	time.Sleep(2 * time.Second)
	for range 4 {
		r.Tokens = s.prompt(4)
		_, err := s.complete(r.Tokens)
		must(t, err)
	}
	time.Sleep(2 * time.Second)
	for len(messages) > 0 {
		r.Messages = append(r.Messages, <-messages)
	}
	address, path, _ := strings.Cut(source.Get("metadata.recovery_target.transport.tcp").Str, "/")
	for start, response := range map[uint64]*[]byte{0: &r.Dump, 1: &r.Events, 1000: &r.TooNew} {
		var err error
		*response, err = caller.Call(t.Context(), plane.Call{Address: address, Path: path, Body: plane.RecoveryRequest(source.Get("metadata.worker.worker_id").Uint(), 0, start)})
		must(t, err)
	}

	// A second instance gets every other query. Dynamo's indexer is then made to respond to that one.
	address, path, _ = strings.Cut(theirs, "/")
	at, query := s.capture()
	must(t, mockdynamo.Write(s.dir+"/store", map[string]object{"instances/dynamo/backend/kv_indexer_query/1": {
		"type": "Endpoint", "namespace": "dynamo", "component": "backend", "endpoint": plane.QueryEndpoint, "instance_id": 1,
		"transport": object{"tcp": at + "/" + path}, "request_plane_codec": "msgpack",
	}}))
	await(t, "a query arrives", func() error { _, _ = s.complete(r.Tokens); return expect("queries", len(query), 1) })
	at, response := s.capture()
	r.Query = regexp.MustCompile(`127\.0\.0\.1:\d{5}`).ReplaceAll(<-query, []byte(at))
	conn, err := net.Dial("tcp", address)
	must(t, err)
	defer conn.Close()
	_, err = conn.Write(r.Query)
	must(t, err)
	if r.Response = <-response; len(r.Messages) == 0 || len(r.Response) == 0 {
		t.Fatalf("%d messages, and %d bytes of response", len(r.Messages), len(r.Response))
	}
	if *recordTo != "" {
		data, err := json.MarshalIndent(r, "", " ")
		must(t, err)
		must(t, os.WriteFile(*recordTo, append(data, '\n'), 0o644))
	}
}
