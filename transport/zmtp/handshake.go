package zmtp

import (
	"bufio"
	"fmt"
	"io"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

// ZeroMQ socket types. The dialing side sends as a DEALER, and the listening side receives as a ROUTER.
const (
	dealer = "DEALER"
	router = "ROUTER"
)

// maxReady bounds the READY command. Ours has less than 256 bytes.
const maxReady = 1 << 10

// readHandshake reads the peer's greeting and READY command and returns its name. The peer must be a socketType.
func readHandshake(r *bufio.Reader, socketType string) (name string, err error) {
	if err := readGreeting(r); err != nil {
		return "", err
	}
	flags, body, err := readFrame(r, maxReady)
	if err != nil {
		return "", err
	}
	properties, err := framing.ParseReady(body)
	if flags&framing.Command == 0 {
		err = framing.ErrNotReady
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", errProtocol, err)
	}
	if got := properties["socket-type"]; got != socketType {
		return "", fmt.Errorf("%w: a ZeroMQ socket of type %q, want %s (engines do not belong at this port)", errProtocol, got, socketType)
	}
	if err := transport.CheckNodeName(properties["identity"]); err != nil {
		return "", fmt.Errorf("%w: %w", errProtocol, err)
	}
	return properties["identity"], nil
}

func readGreeting(r io.Reader) error {
	// Check the signature first: a client of another protocol may never send a whole greeting.
	var g [framing.GreetingSize]byte
	read := 0
	for _, end := range []int{framing.SignatureSize, len(g)} {
		if _, err := io.ReadFull(r, g[read:end]); err != nil {
			return err
		}
		if err := framing.CheckGreeting(g[:end]); err != nil {
			return fmt.Errorf("%w: %w", errProtocol, err)
		}
		read = end
	}
	return nil
}
