package gossip

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"time"
)

// A greeting and its response are one message each, on a TCP stream to the gossip port:
//
//	| "KVGOSSIP" | version u8 | verdict u8 | flags u8 | label length u8 | body length u16 |  14 bytes
//	| label | body | CR LF CR LF |
//
//	flags    bit 0: the body is sealed, bit 1: this is a response; bits 2 and 3 are ignored (release 1.2 sets them)
//	body     nonce (12 bytes) and AES-GCM with the header and the label as additional data, if sealed;
//	         time i64 (Unix ns) | count u8 | count x (address length u8, address, Meta length u16, Meta)
//
// Integers are little-endian. The first entry of the body is the sender, without an address. In a response,
// further entries are live nodes that have the requester's name or server ID. A response whose verdict is not
// welcome has no body.
//
// The trailing CR LF CR LF makes an HTTP server respond immediately, in case its port was given by mistake.
// memberlist's own streams begin with a byte below 20 or with 244, so the first byte identifies a greeting.
const (
	greetingMagic   = "KVGOSSIP"
	greetingEnd     = "\r\n\r\n"
	greetingVersion = 1
	greetingHeader  = 14
	maxLabel        = 64
	maxBody         = 4096
	maxRivals       = 4
)

const (
	flagSealed = 1 << iota
	flagResponse
)

// verdict is the responder's decision on a greeting.
type verdict uint8

const (
	welcome      verdict = iota
	otherLabel           // the labels differ; the response has the responder's
	needsKey             // the greeting was not sealed, but the responder has a key
	hasNoKey             // the greeting was sealed, but the responder has no key
	wrongKey             // the greeting was sealed with another key
	malformed            // the greeting could not be parsed
	otherVersion         // the versions differ; the response has the responder's
	numVerdicts  = iota
)

var errGreeting = errors.New("not a greeting")

// greeting is a decoded greeting or response.
type greeting struct {
	version    uint8
	verdict    verdict
	isResponse bool
	sealed     bool
	label      string
	body       []byte // the received header, label and body; set by readGreeting

	// The contents of the body. In a received message, open sets them.
	time   time.Time
	self   Meta
	rivals []rival
}

// rival is a node that the sender believes to be alive under the requester's name or server ID.
type rival struct {
	address string
	meta    Meta
}

// append encodes g, and seals it if key is not empty. Only a message with the verdict welcome has a body.
func (g greeting) append(key []byte) ([]byte, error) {
	var flags byte
	var body []byte
	if g.isResponse {
		flags |= flagResponse
	}
	if g.verdict == welcome {
		var err error
		if body, err = g.appendBody(nil); err != nil {
			return nil, err
		}
		if len(key) > 0 {
			flags |= flagSealed
		}
	}
	size := len(body)
	if flags&flagSealed != 0 {
		size += 12 + 16
	}
	out := append([]byte(greetingMagic), greetingVersion, byte(g.verdict), flags, byte(len(g.label)))
	out = binary.LittleEndian.AppendUint16(out, uint16(size))
	out = append(out, g.label...)
	if flags&flagSealed == 0 {
		return append(append(out, body...), greetingEnd...), nil
	}
	aead, err := newAEAD(key)
	if err != nil {
		return nil, err
	}
	var nonce [12]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return nil, err
	}
	head := out[:len(out):len(out)]
	return append(append(out, aead.Seal(nonce[:], nonce[:], body, head)...), greetingEnd...), nil
}

func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

func (g greeting) appendBody(b []byte) ([]byte, error) {
	b = binary.LittleEndian.AppendUint64(b, uint64(g.time.UnixNano()))
	all := append([]rival{{meta: g.self}}, g.rivals...)
	b = append(b, byte(len(all)))
	for _, r := range all {
		meta, err := r.meta.Pack()
		if err != nil {
			return nil, err
		}
		address := r.address
		if len(address) > 255 {
			address = ""
		}
		b = append(append(b, byte(len(address))), address...)
		b = binary.LittleEndian.AppendUint16(b, uint16(len(meta)))
		b = append(b, meta...)
	}
	return b, nil
}

// readGreeting reads one message. The caller must call open to decode its body.
func readGreeting(r io.Reader) (g greeting, err error) {
	var head [greetingHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return g, err
	}
	if string(head[:8]) != greetingMagic {
		return g, errGreeting
	}
	flags, label, size := head[10], int(head[11]), int(binary.LittleEndian.Uint16(head[12:]))
	if label > maxLabel || size > maxBody || head[9] >= numVerdicts {
		return g, errGreeting
	}
	rest := make([]byte, label+size+len(greetingEnd))
	if _, err := io.ReadFull(r, rest); err != nil {
		return g, err
	}
	rest, end := rest[:label+size], rest[label+size:]
	if string(end) != greetingEnd {
		return g, errGreeting
	}
	return greeting{
		version: head[8], verdict: verdict(head[9]), isResponse: flags&flagResponse != 0, sealed: flags&flagSealed != 0,
		label: string(rest[:label]), body: append(head[:], rest...),
	}, nil
}

// open decrypts and decodes the body. It returns welcome, or the reason for the failure.
func (g *greeting) open(key []byte) verdict {
	head, body := g.body[:greetingHeader+len(g.label)], g.body[greetingHeader+len(g.label):]
	switch {
	case g.sealed && len(key) == 0:
		return hasNoKey
	case !g.sealed && len(key) > 0:
		return needsKey
	case g.sealed:
		aead, err := newAEAD(key)
		if err != nil || len(body) < 12 {
			return malformed
		}
		if body, err = aead.Open(nil, body[:12], body[12:], head); err != nil {
			return wrongKey
		}
	}
	if err := g.readBody(body); err != nil {
		return malformed
	}
	return welcome
}

func (g *greeting) readBody(b []byte) error {
	if len(b) < 9 {
		return errGreeting
	}
	g.time = time.Unix(0, int64(binary.LittleEndian.Uint64(b)))
	count := int(b[8])
	b = b[9:]
	if count < 1 || count > 1+maxRivals {
		return errGreeting
	}
	for i := range count {
		n := 0
		if len(b) > 0 {
			n = int(b[0])
		}
		if len(b) < 1+n+2 {
			return errGreeting
		}
		address := string(b[1 : 1+n])
		size := int(binary.LittleEndian.Uint16(b[1+n:]))
		b = b[1+n+2:]
		if len(b) < size {
			return errGreeting
		}
		meta, err := UnpackMeta(b[:size])
		if err != nil {
			return fmt.Errorf("%w: %w", errGreeting, err)
		}
		b = b[size:]
		if i == 0 {
			g.self = meta
		} else {
			g.rivals = append(g.rivals, rival{address, meta})
		}
	}
	return nil
}

// serveGreeting reads one greeting from conn and writes the response.
func (g *Gossip) serveGreeting(conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(g.cfg.DialTimeout))
	request, err := readGreeting(conn)
	if err != nil && !errors.Is(err, errGreeting) {
		return
	}
	g.stats.greetings.Add(1)
	reply := greeting{isResponse: true, label: g.cfg.Label, time: g.cfg.Clock(), verdict: malformed}
	switch {
	case err != nil || request.isResponse:
	case request.version != greetingVersion:
		reply.verdict = otherVersion
	case request.label != g.cfg.Label:
		reply.verdict = otherLabel
	default:
		reply.verdict = g.open(&request)
	}
	if reply.verdict == welcome {
		var cluster string
		if reply.self, cluster = g.table.own(); otherCluster(cluster, request.self) {
			g.noteForeignNode(request.self)
		}
		for _, p := range g.table.rivals(request.self) {
			if len(reply.rivals) < maxRivals {
				reply.rivals = append(reply.rivals, rival{p.Address, p.Meta})
			}
		}
	} else {
		g.stats.refused.Add(1)
		g.log.emit(slog.LevelWarn, "refused "+reply.verdict.String(), "join request rejected",
			"from", conn.RemoteAddr().String(), "reason", reply.verdict.String(), "its_label", request.label)
	}
	var key []byte
	if request.sealed {
		key = g.keys.GetPrimaryKey()
	}
	if raw, err := reply.append(key); err == nil {
		_, _ = conn.Write(raw)
	}
}

func (v verdict) String() string {
	switch v {
	case welcome:
		return "welcome"
	case otherLabel:
		return "another cluster label"
	case needsKey:
		return "it has no key"
	case hasNoKey:
		return "it has a key and there is none here"
	case wrongKey:
		return "another key"
	case otherVersion:
		return "another version"
	}
	return "not understood"
}
