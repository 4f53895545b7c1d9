// Package framing is the wire format of ZMTP 3.0 with the NULL mechanism. It does no I/O.
//
//	greeting  | 0xff | 8 x 0 | 0x7f | 3 | 0 | "NULL", padded to 20 | 32 x 0 |
//	frame     | flags | size: u8, or u64 with Long | bytes |       numbers are big-endian
//	command   a frame with Command set: | size: u8 | name | data |
//	READY     its data are properties: | size: u8 | name | size: u32 | value |
package framing

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strings"
)

// Flags of a frame.
const (
	More    = 0x01 // another frame of the same message follows
	Long    = 0x02 // the size has eight bytes
	Command = 0x04
)

const (
	// GreetingSize is the length of a greeting; its first SignatureSize bytes identify ZMTP.
	GreetingSize, SignatureSize = 64, 10

	major     = 3
	mechanism = "NULL"
	ready     = "\x05READY"
)

// AppendHead appends the header of a frame with size bytes.
func AppendHead(dst []byte, flags byte, size int) []byte {
	if size <= math.MaxUint8 {
		return append(dst, flags, byte(size))
	}
	return binary.BigEndian.AppendUint64(append(dst, flags|Long), uint64(size))
}

// AppendFrame appends a whole frame.
func AppendFrame(dst []byte, flags byte, body []byte) []byte {
	return append(AppendHead(dst, flags, len(body)), body...)
}

// AppendHandshake appends the greeting and the READY command. Neither depends on the peer, so
// both can be sent at once.
func AppendHandshake(dst []byte, socketType, identity string) []byte {
	greeting := [GreetingSize]byte{0: 0xff, 9: 0x7f, 10: major}
	copy(greeting[12:], mechanism)
	body := appendProperty(appendProperty([]byte(ready), "Socket-Type", socketType), "Identity", identity)
	return AppendFrame(append(dst, greeting[:]...), Command, body)
}

func appendProperty(dst []byte, name, value string) []byte {
	dst = append(append(dst, byte(len(name))), name...)
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(value))), value...)
}

// CheckGreeting checks a greeting or a prefix of one: a peer that speaks another protocol may
// never send GreetingSize bytes.
func CheckGreeting(g []byte) error {
	if len(g) > 0 && g[0] != 0xff || len(g) >= SignatureSize && g[9]&1 == 0 {
		return fmt.Errorf("it begins with %q", g[:min(len(g), SignatureSize)])
	}
	if len(g) < GreetingSize {
		return nil
	}
	if got := string(bytes.TrimRight(g[12:32], "\x00")); g[10] < major || got != mechanism {
		return fmt.Errorf("ZMTP %d with mechanism %q, want %d with %s", g[10], got, major, mechanism)
	}
	return nil
}

// HasHeartbeat reports whether a whole greeting announces ZMTP 3.1 or later, which added PING and PONG.
func HasHeartbeat(g []byte) bool { return g[10] > major || g[11] > 0 }

// ErrNotReady reports a first frame other than the READY command.
var ErrNotReady = errors.New("its first frame is no READY command")

// ParseReady returns the properties of a READY command by their lower-case names.
func ParseReady(command []byte) (map[string]string, error) {
	b, ok := bytes.CutPrefix(command, []byte(ready))
	if !ok {
		return nil, ErrNotReady
	}
	out := map[string]string{}
	for len(b) > 0 {
		at := 1 + int(b[0]) + 4 // of the value
		if len(b) < at || uint64(len(b)-at) < uint64(binary.BigEndian.Uint32(b[at-4:])) {
			return nil, errors.New("a property of its READY command breaks off")
		}
		end := at + int(binary.BigEndian.Uint32(b[at-4:]))
		out[strings.ToLower(string(b[1:at-4]))] = string(b[at:end])
		b = b[end:]
	}
	return out, nil
}
