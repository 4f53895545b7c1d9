package zmtp

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"strings"

	"github.com/kvcluster/kvcluster/transport"
)

// Socket types: who connects sends as a dealer, who listens receives as a router.
const (
	dealer = "DEALER"
	router = "ROUTER"
)

const (
	greetingSize = 64
	// signature is how a greeting begins. Only its first byte and its last bit count.
	signature = "\xff\x00\x00\x00\x00\x00\x00\x00\x00\x7f"
	major     = 3
	mechanism = "NULL"
	ready     = "\x05READY"
	// maxReady bounds that command. Ours has less than 256 bytes.
	maxReady = 1 << 10
)

// appendHandshake appends all that one side says before any message. None of it depends on what
// the other side says, so it goes at once.
func appendHandshake(dst []byte, socketType, name string) []byte {
	var greeting [greetingSize]byte
	copy(greeting[:], signature)
	greeting[10] = major
	copy(greeting[12:], mechanism)
	body := appendProperty(appendProperty([]byte(ready), "Socket-Type", socketType), "Identity", name)
	return append(appendHead(append(dst, greeting[:]...), flagCommand, len(body)), body...)
}

func appendProperty(dst []byte, name, value string) []byte {
	dst = append(append(dst, byte(len(name))), name...)
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(value))), value...)
}

// readHandshake returns the name of the other side, which must be a socket of that type.
func readHandshake(r *bufio.Reader, socketType string) (name string, err error) {
	if err := readGreeting(r); err != nil {
		return "", err
	}
	flags, body, err := readFrame(r, maxReady)
	if err != nil {
		return "", err
	}
	body, ok := bytes.CutPrefix(body, []byte(ready))
	if !ok || flags&flagCommand == 0 {
		return "", fmt.Errorf("%w: its first frame is no READY command", errNonsense)
	}
	properties, err := parseProperties(body)
	if err != nil {
		return "", err
	}
	if got := properties["socket-type"]; got != socketType {
		return "", fmt.Errorf("%w: a ZeroMQ socket of type %q, want %s (engines do not belong at this port)", errNonsense, got, socketType)
	}
	if err := transport.CheckNodeName(properties["identity"]); err != nil {
		return "", fmt.Errorf("%w: %w", errNonsense, err)
	}
	return properties["identity"], nil
}

func readGreeting(r io.Reader) error {
	// The signature by itself: who speaks something else may never send a greeting's worth.
	var g [greetingSize]byte
	if _, err := io.ReadFull(r, g[:len(signature)]); err != nil {
		return err
	}
	if g[0] != signature[0] || g[9]&1 == 0 {
		return fmt.Errorf("%w: it begins with %q", errNonsense, g[:len(signature)])
	}
	if _, err := io.ReadFull(r, g[len(signature):]); err != nil {
		return err
	}
	if got := string(bytes.TrimRight(g[12:32], "\x00")); g[10] < major || got != mechanism {
		return fmt.Errorf("%w: ZMTP %d with mechanism %q, want %d with %s", errNonsense, g[10], got, major, mechanism)
	}
	return nil
}

// parseProperties returns values by their names in lower case, which is how ZMTP compares them.
func parseProperties(b []byte) (map[string]string, error) {
	out := map[string]string{}
	for len(b) > 0 {
		at := 1 + int(b[0]) + 4 // of the value
		if len(b) < at || uint64(len(b)-at) < uint64(binary.BigEndian.Uint32(b[at-4:])) {
			return nil, fmt.Errorf("%w: a property of its READY command breaks off", errNonsense)
		}
		end := at + int(binary.BigEndian.Uint32(b[at-4:]))
		out[strings.ToLower(string(b[1:at-4]))] = string(b[at:end])
		b = b[end:]
	}
	return out, nil
}
