package gossip

import (
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
)

// memberlist's encrypted messages follow its label header:
//
//	packet   | version u8 | nonce | AES-GCM, with the label as additional data |
//	stream   | encryptedStream | length u32 | version u8 | nonce | AES-GCM, with the first five bytes and the label |
const (
	encryptedStream = 10
	streamHeader    = 5
	nonceSize       = 12
)

var errPlaintext = errors.New("the message lacks this cluster's key")

// mixedTransport implements the KeyStages, because a running memberlist cannot change whether it encrypts.
// memberlist encrypts all that it sends, and accepts both forms. This transport decrypts what goes to a process
// without the key, and keeps plaintext from memberlist unless the key is optional.
type mixedTransport struct {
	*mux
	g       *Gossip
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func newMixedTransport(m *mux, g *Gossip) *mixedTransport {
	t := &mixedTransport{mux: m, g: g, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
	m.wg.Go(t.relayPackets)
	m.wg.Go(t.relayStreams)
	return t
}

// PacketCh implements memberlist.Transport.
func (t *mixedTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *mixedTransport) StreamCh() <-chan net.Conn { return t.streams }

func (t *mixedTransport) relayPackets() {
	for {
		select {
		case p := <-t.mux.PacketCh():
			if !t.admits(p) {
				continue
			}
			select {
			case t.packets <- p:
			case <-t.stop:
			}
		case <-t.stop:
			return
		}
	}
}

func (t *mixedTransport) admits(p *memberlist.Packet) bool {
	if t.g.KeyStage() == KeyOptional {
		return true
	}
	_, err := t.decryptPacket(p.Buf)
	if err != nil {
		t.g.log.emit(slog.LevelWarn, "unkeyed packet", "a gossip packet was dropped", "from", p.From.String(), "err", err)
	}
	return err == nil
}

func (t *mixedTransport) relayStreams() {
	labelHeader := 2 + len(t.g.cfg.Label)
	for {
		select {
		case c := <-t.mux.StreamCh():
			select {
			case t.streams <- &mixedStream{Conn: c, transport: t, untilType: labelHeader}:
			case <-t.stop:
				_ = c.Close()
			}
		case <-t.stop:
			return
		}
	}
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (t *mixedTransport) WriteToAddress(packet []byte, to memberlist.Address) (time.Time, error) {
	if t.g.lacksKey(to.Name) {
		var err error
		if packet, err = t.decryptPacket(packet); err != nil {
			return time.Time{}, err
		}
	}
	return t.mux.WriteToAddress(packet, to)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *mixedTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	c, err := t.mux.DialAddressTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return &mixedStream{Conn: c, transport: t, plaintext: t.g.lacksKey(to.Name)}, nil
}

func (t *mixedTransport) decryptPacket(packet []byte) ([]byte, error) {
	payload, label, err := memberlist.RemoveLabelHeaderFromPacket(packet)
	if err != nil {
		return nil, err
	}
	plain, err := t.decrypt(payload, []byte(label))
	if err != nil {
		return nil, err
	}
	return memberlist.AddLabelHeaderToPacket(plain, label)
}

func (t *mixedTransport) decrypt(payload, additional []byte) ([]byte, error) {
	if len(payload) < 1+nonceSize {
		return nil, errPlaintext
	}
	nonce, sealed := payload[1:1+nonceSize], payload[1+nonceSize:]
	for _, key := range t.g.keys.GetKeys() {
		aead, err := newAEAD(key)
		if err != nil {
			return nil, err
		}
		if plain, err := aead.Open(nil, nonce, sealed, additional); err == nil {
			return plain, nil
		}
	}
	return nil, errPlaintext
}

// mixedStream carries one request and one response, for one goroutine. memberlist writes each in one call.
type mixedStream struct {
	net.Conn
	transport *mixedTransport
	untilType int  // incoming bytes before the one that gives the message's type; negative after it
	plaintext bool // of what is written; a response has the form of its request
}

// Read implements net.Conn.
func (s *mixedStream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if s.untilType >= 0 && s.untilType < n {
		s.plaintext = b[s.untilType] != encryptedStream
		if s.plaintext && s.transport.g.KeyStage() != KeyOptional {
			_ = s.Close()
			return 0, errPlaintext
		}
	}
	s.untilType -= n
	return n, err
}

// Write implements net.Conn.
func (s *mixedStream) Write(b []byte) (int, error) {
	if !s.plaintext || len(b) < streamHeader || b[0] != encryptedStream {
		return s.Conn.Write(b)
	}
	additional := slices.Concat(b[:streamHeader], []byte(s.transport.g.cfg.Label))
	plain, err := s.transport.decrypt(b[streamHeader:], additional)
	if err == nil {
		_, err = s.Conn.Write(plain)
	}
	if err != nil {
		return 0, err
	}
	return len(b), nil
}
