package dynamo

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/tidwall/gjson"
)

// All integers are big-endian.
//
//	frame     u16 length, path | u16 length, JSON headers | u32 length, message
//	message   u64 header length | u64 body length | u64 checksum, 0 | JSON header | body

const (
	// MaxRequest is Dynamo's limit for the message of a frame, in bytes.
	MaxRequest = 32 << 20
	// maxHeader limits the header of a message and the text of a refusal, in bytes.
	maxHeader   = 64 << 10
	messageHead = 24
)

// Errors for options of Dynamo that this package does not implement.
var (
	ErrTLS           = errors.New("TLS on the request plane is not supported; unset DYN_TCP_TLS_* on Dynamo's frontends and workers")
	ErrResponsePlane = errors.New("only the TCP response plane is supported; unset DYN_RESPONSE_PLANE on Dynamo's frontends and workers")
)

// ErrTooLarge means that a request or response exceeds its limit.
var ErrTooLarge = errors.New("too large")

// Request is one call. Its body is msgpack, unless JSON is set.
type Request struct {
	Path string
	Body []byte
	JSON bool

	replyTo netip.AddrPort
	subject string // tells the caller which request a response belongs to
}

// readN allocates as the bytes arrive, so that a length alone costs little memory. It reuses the memory of b.
func readN(b []byte, r io.Reader, n uint64, limit int) ([]byte, error) {
	if n > uint64(limit) {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrTooLarge, n, limit)
	}
	for b = b[:0]; len(b) < int(n); {
		have, more := len(b), min(int(n)-len(b), max(3*len(b), 64<<10, cap(b)-len(b)))
		b = slices.Grow(b, more)[:have+more]
		if _, err := io.ReadFull(r, b[have:]); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// readSized reads a length of width bytes, and then that many bytes.
func readSized(b []byte, r io.Reader, width, limit int) ([]byte, error) {
	var size [8]byte
	if _, err := io.ReadFull(r, size[8-width:]); err != nil {
		return nil, err
	}
	return readN(b, r, binary.BigEndian.Uint64(size[:]), limit)
}

// readHeader reads a message up to its body, and returns the length of that.
func readHeader(r io.Reader) (header []byte, body uint64, err error) {
	var head [messageHead]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, 0, err
	}
	header, err = readN(nil, r, binary.BigEndian.Uint64(head[:]), maxHeader)
	return header, binary.BigEndian.Uint64(head[8:]), err
}

func readMessage(r io.Reader, maxBody int) (header, body []byte, err error) {
	header, size, err := readHeader(r)
	if err != nil {
		return nil, nil, err
	}
	body, err = readN(nil, r, size, maxBody)
	return header, body, err
}

func appendMessage(b []byte, header string, body ...[]byte) []byte {
	size := 0
	for _, part := range body {
		size += len(part)
	}
	b = binary.BigEndian.AppendUint64(b, uint64(len(header)))
	b = binary.BigEndian.AppendUint64(b, uint64(size))
	b = append(binary.BigEndian.AppendUint64(b, 0), header...)
	for _, part := range body {
		b = append(b, part...)
	}
	return b
}

// readFrame returns the path and the message of a frame. The message reuses the memory of b.
func readFrame(b []byte, r io.Reader) (path, message []byte, err error) {
	if path, err = readSized(nil, r, 2, maxHeader); err != nil {
		return nil, nil, err
	}
	if _, err = readSized(nil, r, 2, maxHeader); err != nil {
		return nil, nil, err
	}
	message, err = readSized(b, r, 4, MaxRequest)
	return path, message, err
}

func parseRequest(path, message []byte) (Request, error) {
	if len(message) < messageHead {
		return Request{}, malformed("a message has only %d bytes", len(message))
	}
	header, body, rest := binary.BigEndian.Uint64(message), binary.BigEndian.Uint64(message[8:]), message[messageHead:]
	if header > uint64(min(len(rest), maxHeader)) || body != uint64(len(rest))-header {
		return Request{}, malformed("the lengths in a message do not match its frame")
	}
	control := gjson.Parse(string(rest[:header]))
	connection := control.Get("connection_info")
	if plane := connection.Get("transport").Str; plane != "tcp_server" {
		return Request{}, fmt.Errorf("a request asks for a response over %.40q: %w", plane, ErrResponsePlane)
	}
	info := gjson.Parse(connection.Get("info").Str)
	replyTo, err := netip.ParseAddrPort(info.Get("address").Str)
	if err != nil {
		return Request{}, malformed("the response address %.80q is not an IP address and port", info.Get("address").Str)
	}
	return Request{
		Path: string(path), Body: rest[header:], JSON: control.Get("payload_codec").Str != "msgpack",
		replyTo: replyTo, subject: info.Get("subject").Str,
	}, nil
}

func quote(text string) string {
	b, _ := json.Marshal(text) // a string always encodes
	return string(b)
}

// appendFrame appends a request with a msgpack body.
func (r Request) appendFrame(b []byte) []byte {
	id := quote(r.subject)
	info := `{"address":` + quote(r.replyTo.String()) + `,"subject":` + id + `,"context":` + id + `,"stream_type":"response"}`
	control := `{"id":` + id + `,"request_type":"single_in","response_type":"many_out","payload_codec":"msgpack",` +
		`"connection_info":{"transport":"tcp_server","info":` + quote(info) + `}}`
	b = append(binary.BigEndian.AppendUint16(b, uint16(len(r.Path))), r.Path...)
	b = append(binary.BigEndian.AppendUint16(b, 2), "{}"...)
	b = binary.BigEndian.AppendUint32(b, uint32(messageHead+len(control)+len(r.Body)))
	return appendMessage(b, control, r.Body)
}
