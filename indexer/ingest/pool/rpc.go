package pool

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"time"
)

// The master's HTTP API knows only the default tenant. Its RPC port, which the engines use, answers for any tenant.
// The protocol is coro_rpc with struct_pack's encoding, in little-endian order:
//
//	request   magic (1), 0 (3), number (4), function (4), length of the body (4), 0 (4), body
//	response  magic (1), 0 (1), error (1), 0 (1), number (4), length of the body (4), 0 (4), body
//	body      hash of the type (4), flags (1), description of the type up to a 0, values
//
// The flags say how many bytes each length among the values has. The one function that lists a tenant's keys leases
// them all, which would destroy the order of eviction. So the known keys are probed instead, without a lease.

const (
	// RPCPort is a master's RPC port by default. The master does not report it.
	RPCPort = "50051"

	rpcMagic            = 0x15
	requestHeaderBytes  = 20
	responseHeaderBytes = 16
	flagDescribed       = 0x04
	lengthShift         = 3 // two bits of the flags are the logarithm of a length's bytes
	// keysPerCall bounds the time for which a call occupies the master.
	keysPerCall = 4096
	// maxResponseBytes is enough for an error for each key.
	maxResponseBytes = 8 * keysPerCall
)

// function is one of the master's RPCs. arguments is the prefix of a request's body: the hash of the arguments' type,
// the flags, and the type's description.
type function struct {
	name      string
	id        uint32 // from the MD5 of its qualified name
	arguments string // its flags select lengths of 4 bytes
	result    string // the hash of the result's type
}

var (
	probeKeys     = function{"BatchProbeKey", 0xb7fb502f, "\x45\x4d\x5a\xb7\x14\xfd\xfd\x06\x04\x89\x89\xff\x84\x80\x0c\x80\x0c\xff\x00", "\x5d\x8c\x5f\x2a"}
	segmentStatus = function{"QuerySegmentStatusById", 0x573fd453, "\xe1\x83\x6d\x3c\x14\xfd\x04\x04\x89\x89\xff\x00", "\xa9\xe9\x51\x98"}

	errMalformed = errors.New("the response is not that of Mooncake 0.3.14")
)

// Dialer connects to a TCP address.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// Probe sends the requests that next returns to the master's RPC port, and fills in their answers. It then calls next
// again, until that returns no requests. state must be the master's state from just before. Without any request, Probe
// opens no connection.
func (m Master) Probe(ctx context.Context, state State, next func() []*KeyRequest) error {
	requests := next()
	if len(requests) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	conn, err := m.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if err := checkSegments(conn, state); err != nil {
		return err
	}
	for ; len(requests) > 0; requests = next() {
		for _, q := range requests {
			if err := ask(conn, q); err != nil {
				return err
			}
		}
	}
	after, err := m.State(ctx)
	if err == nil && state.Silent == 0 && after.Suspicions != state.Suspicions {
		return errors.New("a client fell silent meanwhile") // the objects that were missing may return
	}
	return err
}

func (m Master) dial(ctx context.Context) (net.Conn, error) {
	u, err := url.Parse(m.URL)
	if err != nil || m.Dial == nil {
		return nil, errors.New("no address is tried")
	}
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	return m.Dial(ctx, "tcp", net.JoinHostPort(u.Hostname(), RPCPort))
}

// checkSegments checks that the RPC port belongs to the same master as the HTTP API, and not to another master on that
// host. The IDs of segments are random, so only the same master knows one from state.
func checkSegments(conn net.Conn, state State) error {
	for id := range state.Segments {
		var first, second uint64
		if _, err := fmt.Sscanf(id, "%d-%d", &first, &second); err != nil {
			continue
		}
		result, _, err := segmentStatus.call(conn, binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, first), second))
		if err != nil {
			return err
		}
		if len(result) > 0 && result[0] == 1 { // the result is a value, and not an error
			return nil
		}
	}
	return errors.New("it knows no segment of this pool")
}

// ask fills in q.Present, with one call for each keysPerCall keys.
func ask(conn net.Conn, q *KeyRequest) error {
	for keys := range slices.Chunk(q.Keys, keysPerCall) {
		arguments := binary.LittleEndian.AppendUint64(make([]byte, 8), 1) // the policy: no lease, and groups of one key
		arguments = binary.LittleEndian.AppendUint32(arguments, uint32(len(keys)))
		for _, key := range keys {
			arguments = appendString(arguments, key)
		}
		result, lengthBytes, err := probeKeys.call(conn, appendString(arguments, q.Tenant))
		if err != nil {
			return err
		}
		if len(result) != lengthBytes+2*len(keys) {
			return fmt.Errorf("%s: the master has not answered for every key", probeKeys.name)
		}
		for answer := range slices.Chunk(result[lengthBytes:], 2) {
			if answer[0] != 1 || answer[1] > 1 {
				return fmt.Errorf("%s: %w", probeKeys.name, errMalformed)
			}
			q.Present = append(q.Present, answer[1] == 1)
		}
	}
	return nil
}

func appendString(to []byte, s string) []byte {
	return append(binary.LittleEndian.AppendUint32(to, uint32(len(s))), s...)
}

// call performs the RPC. It returns the encoded values of the result, and the number of bytes that a length takes among
// them.
func (f function) call(conn net.Conn, arguments []byte) (values []byte, lengthBytes int, err error) {
	request := make([]byte, requestHeaderBytes)
	request[0] = rpcMagic
	binary.LittleEndian.PutUint32(request[8:], f.id)
	binary.LittleEndian.PutUint32(request[12:], uint32(len(f.arguments)+len(arguments)))
	_ = conn.SetDeadline(time.Now().Add(stateTimeout)) // if the connection is closed, the write fails
	if _, err = conn.Write(slices.Concat(request, []byte(f.arguments), arguments)); err == nil {
		values, lengthBytes, err = f.readResult(conn)
	}
	if err != nil {
		return nil, 0, fmt.Errorf("%s: %w", f.name, err)
	}
	return values, lengthBytes, nil
}

func (f function) readResult(from io.Reader) (values []byte, lengthBytes int, err error) {
	var header [responseHeaderBytes]byte
	if _, err := io.ReadFull(from, header[:]); err != nil {
		return nil, 0, err
	}
	length := binary.LittleEndian.Uint32(header[8:])
	if header[0] != rpcMagic || length > maxResponseBytes {
		return nil, 0, errMalformed
	}
	if header[2] != 0 {
		return nil, 0, fmt.Errorf("the master refuses it with the error %d", header[2])
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(from, body); err != nil {
		return nil, 0, err
	}
	body, typed := bytes.CutPrefix(body, []byte(f.result))
	if !typed || len(body) == 0 || body[0]&^(3<<lengthShift) != flagDescribed {
		return nil, 0, errMalformed
	}
	_, values, _ = bytes.Cut(body[1:], []byte{0})
	return values, 1 << (body[0] >> lengthShift), nil
}
