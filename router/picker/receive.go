package picker

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/routing/budget"
)

const (
	// streamWindow bounds the unread bytes of one stream, which the body budget does not cover.
	streamWindow = 64 << 10
	// maxMessage allows for a buffered body, which is one message.
	maxMessage = budget.MaxBody + 1<<20
	// maxRead lets a long message show its progress before its upload counts as slow.
	maxRead = quota.MinRate
)

var (
	errNoMessageReader = status.Error(codes.Internal, "this build's gRPC library cannot read a message in parts; build with the version in go.mod")
	errCompressed      = status.Error(codes.Unimplemented, "the picker accepts no compressed messages")
	errLongMessage     = status.Errorf(codes.ResourceExhausted, "a message exceeds %d MiB", maxMessage>>20)
	errTruncated       = status.Error(codes.Internal, "the stream ended within a message")
)

// messageReader is gRPC's transport stream. Recv would widen the flow-control window to the whole message, so every
// request that waits for memory would already hold a chunk as large as the gateway's buffer.
type messageReader interface {
	ReadMessageHeader(header []byte) error
	Read(bytes int) (mem.BufferSlice, error)
}

func readerOf(stream context.Context) (messageReader, error) {
	reader, ok := grpc.ServerTransportStreamFromContext(stream).(messageReader)
	if !ok {
		return nil, errNoMessageReader
	}
	return reader, nil
}

// readLength returns the length of a stream's next message, or io.EOF.
func readLength(ctx context.Context) (messageReader, int, error) {
	reader, err := readerOf(ctx)
	if err != nil {
		return nil, 0, err
	}
	var header [5]byte
	err = reader.ReadMessageHeader(header[:])
	length := binary.BigEndian.Uint32(header[1:])
	switch {
	case err != nil:
		return nil, 0, err
	case header[0] != 0:
		return nil, 0, errCompressed
	case length > maxMessage:
		return nil, 0, errLongMessage
	}
	return reader, int(length), nil
}

// receive is Recv, but leaves a long chunk of the request body with the gateway until the budget has admitted it.
func (x *exchange) receive() (*extprocv3.ProcessingRequest, error) {
	ctx := x.stream.Context()
	reader, length, err := readLength(ctx)
	if err != nil {
		return nil, err
	}
	var data []byte // it grows with what arrives, unless the budget covers it
	reserves := x.phase == awaitingBody && length > streamWindow
	if reserves {
		if refusal := x.request.Body.Reserve(ctx, length, x.requestMode != duplex); refusal != nil {
			return nil, x.refuse(refusal)
		}
		data = make([]byte, 0, length)
	}
	for len(data) < length {
		part := min(length-len(data), maxRead)
		frames, err := reader.Read(part)
		if errors.Is(err, io.EOF) {
			return nil, errTruncated
		} else if err != nil {
			return nil, err
		}
		data = slices.Grow(data, part)
		for _, frame := range frames {
			data = append(data, frame.ReadOnlyData()...)
		}
		frames.Free()
		if reserves && !x.request.Body.Arriving(part) {
			return nil, x.refuse(budget.ErrSlowBody)
		}
	}
	var message extprocv3.ProcessingRequest
	if err := proto.Unmarshal(data, &message); err != nil {
		return nil, status.Errorf(codes.Internal, "decode a message: %v", err)
	}
	return &message, nil
}
