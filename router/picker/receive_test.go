package picker

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// wireStream is a transport stream that ends after its bytes.
type wireStream struct {
	grpc.ServerTransportStream
	rest *bytes.Reader
}

func (w wireStream) ReadMessageHeader(header []byte) error {
	_, err := io.ReadFull(w.rest, header)
	return err
}

func (w wireStream) Read(n int) (mem.BufferSlice, error) {
	data := make([]byte, n)
	_, err := io.ReadFull(w.rest, data)
	return mem.BufferSlice{mem.SliceBuffer(data)}, err
}

type streamWithContext struct {
	extprocv3.ExternalProcessor_ProcessServer
	ctx context.Context
}

func (s streamWithContext) Context() context.Context { return s.ctx }

func receiveFrom(wire []byte) (*message, error) {
	ctx := grpc.NewContextWithServerTransportStream(context.Background(), wireStream{rest: bytes.NewReader(wire)})
	return (&exchange{stream: streamWithContext{ctx: ctx}}).receive()
}

func prefix(length int) []byte { return binary.BigEndian.AppendUint32([]byte{0}, uint32(length)) }

func TestLengthAloneTakesNoMemory(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := receiveFrom(prefix(maxMessage))
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != errTruncated || allocated > maxMessage/4 {
		t.Errorf("%d bytes were allocated for: %v", allocated, err)
	}
}

func TestStreamsOfAnotherGRPCFailTheCheckAtTheStart(t *testing.T) {
	if err := checkStreams(readerOf); err != nil {
		t.Error(err)
	}
	err := checkStreams(func(stream context.Context) (messageReader, error) {
		exported := struct{ grpc.ServerTransportStream }{grpc.ServerTransportStreamFromContext(stream)}
		return readerOf(grpc.NewContextWithServerTransportStream(stream, exported))
	})
	if !strings.Contains(fmt.Sprint(err), "build with the version in go.mod") {
		t.Errorf("a stream with only the exported methods: %v", err)
	}
}

func FuzzReceive(f *testing.F) {
	payload := must(proto.Marshal(requestBody(hello, true)))
	f.Add(append(prefix(len(payload)), payload...))
	f.Add(prefix(maxMessage + 1))
	f.Fuzz(func(t *testing.T, wire []byte) {
		got, err := receiveFrom(wire)
		if err != nil {
			return
		}
		var want message
		if err := proto.Unmarshal(wire[5:][:binary.BigEndian.Uint32(wire[1:])], &want); err != nil || !proto.Equal(got, &want) {
			t.Errorf("received %v, want %v (%v)", got, &want, err)
		}
	})
}
