package link

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"time"

	"github.com/zeebo/xxh3"
)

// version is the protocol version, which also covers the payloads. Nodes of different versions refuse each
// other.
const version = 4

const (
	magic0, magic1 = 'K', 'L'

	headerSize = 8
)

type kind uint8

const (
	kindOpen kind = 1 + iota
	kindAccept
	kindData
	kindAck
	kindUnknown
	kindRefuse
	kindRequest
	kindResponse
	kindCancel
	kindBoth // Data with a piggybacked Ack for the reverse direction
	kindOver
)

// errWire means that a message is not valid in this protocol version.
var errWire = errors.New("malformed message")

// appendHeader starts a message.
func appendHeader(b []byte, k kind, cluster uint32) []byte {
	b = append(b, magic0, magic1, version, byte(k))
	return binary.LittleEndian.AppendUint32(b, cluster)
}

// clusterTag returns the hash of the cluster's name that every message carries.
func clusterTag(name string) uint32 { return uint32(xxh3.HashString(name)) }

func appendU64(b []byte, v ...uint64) []byte {
	for _, x := range v {
		b = binary.LittleEndian.AppendUint64(b, x)
	}
	return b
}

func appendNumbers(b []byte, v ...uint64) []byte {
	for _, x := range v {
		b = binary.AppendUvarint(b, x)
	}
	return b
}

func appendSession(b []byte, s Session) []byte {
	return appendNumbers(appendU64(b, s.SenderBoot, s.ReceiverBoot), s.Number)
}

// appendOver appends the response to a session that this node does not know. It is Over if the session
// belongs to this process (boot). Otherwise it is Unknown, because the other process might still be current
// in the session.
func appendOver(b []byte, tag uint32, boot uint64, s Session) []byte {
	k := kindUnknown
	if s.ReceiverBoot == boot {
		k = kindOver
	}
	return appendSession(appendHeader(b, k, tag), s)
}

// parseSession reads Unknown and Over.
func parseSession(peer string, body []byte) (Session, error) {
	r := decoder{b: body}
	s := r.session(peer)
	return s, r.done(true)
}

// numberSize returns the length of v as a varint.
func numberSize(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }

// stampUnit is the resolution of stamps. Stamps are rounded down, which can only shorten the time for which a
// receiver is current.
const stampUnit = time.Millisecond

// stampAt returns the stamp for a clock time. It is never 0.
func stampAt(now clock) uint64 { return uint64(now/stampUnit) + 1 }

// clockOf returns the earliest clock time with the given stamp, which must be nonzero and not in the future.
func clockOf(stamp uint64) clock { return clock(stamp-1) * stampUnit }

// decoder reads the fields of a message. After a short read, bad stays true and all reads return zero values.
type decoder struct {
	b   []byte
	bad bool
}

func (r *decoder) u64() uint64 {
	if len(r.b) < 8 {
		r.bad, r.b = true, nil
		return 0
	}
	v := binary.LittleEndian.Uint64(r.b)
	r.b = r.b[8:]
	return v
}

// number reads a varint.
func (r *decoder) number() uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad, r.b = true, nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *decoder) bytes(n int) []byte {
	if n < 0 || n > len(r.b) {
		r.bad, r.b = true, nil
		return nil
	}
	v := r.b[:n:n]
	r.b = r.b[n:]
	return v
}

// short reads a string with a one-byte length prefix.
func (r *decoder) short() []byte {
	n := r.bytes(1)
	if n == nil {
		return nil
	}
	return r.bytes(int(n[0]))
}

func appendShort(b []byte, s string) []byte {
	s = s[:min(len(s), 255)]
	return append(append(b, byte(len(s))), s...)
}

func (r *decoder) session(peer string) Session {
	return Session{Peer: peer, SenderBoot: r.u64(), ReceiverBoot: r.u64(), Number: r.number()}
}

// open requests a session. opening is the number of the attempt within the sender's process.
type open struct {
	boot, opening uint64
	cluster       string
}

func (m open) append(b []byte, tag uint32) []byte {
	b = appendU64(appendHeader(b, kindOpen, tag), m.boot, m.opening)
	return append(b, m.cluster...)
}

func parseOpen(body []byte) (m open, err error) {
	r := decoder{b: body}
	m = open{boot: r.u64(), opening: r.u64(), cluster: string(r.b)}
	return m, r.done(false)
}

// done returns errWire if the message was too short, or if whole is true and bytes remain.
func (r *decoder) done(whole bool) error {
	if r.bad || whole && len(r.b) > 0 {
		return errWire
	}
	return nil
}

// accept grants a session.
type accept struct {
	session Session
	opening uint64
	stamp   uint64 // the receiver's clock, see stampAt
	window  uint64
}

func (m accept) append(b []byte, tag uint32) []byte {
	b = appendSession(appendHeader(b, kindAccept, tag), m.session)
	return appendU64(b, m.opening, m.stamp, m.window)
}

func parseAccept(peer string, body []byte) (m accept, err error) {
	r := decoder{b: body}
	m = accept{session: r.session(peer), opening: r.u64(), stamp: r.u64(), window: r.u64()}
	return m, r.done(true)
}

// data carries the frames first, first+1 and so on. Without frames it is a heartbeat, and first is the number
// of the next frame to be transmitted.
type data struct {
	session Session
	echo    uint64 // the newest stamp from the receiver
	last    uint64 // the latest frame that the sender has accepted, transmitted or not
	first   uint64
	frames  []byte // encoded frames: length, payload, ...
}

func (m data) append(b []byte, tag uint32) []byte {
	b = appendSession(appendHeader(b, kindData, tag), m.session)
	return m.appendBody(b)
}

func (m data) appendBody(b []byte) []byte {
	return appendNumbers(b, m.echo, m.first, m.last-(m.first-1))
}

// appendBoth is like append, and adds an acknowledgement for the reverse session between the same two
// processes.
func (m data) appendBoth(b []byte, tag uint32, a ack) []byte {
	b = appendSession(appendHeader(b, kindBoth, tag), m.session)
	return m.appendBody(a.appendBody(appendNumbers(b, a.session.Number)))
}

// parseData validates all frame lengths, so that a message is processed completely or not at all.
func parseData(peer string, body []byte) (m data, err error) {
	r := decoder{b: body}
	m.session = r.session(peer)
	return m, m.parseBody(&r)
}

func (m *data) parseBody(r *decoder) error {
	m.echo, m.first = r.number(), r.number()
	m.last = m.first - 1 + r.number()
	m.frames = r.b
	if m.first == 0 || m.last < m.first-1 {
		return errWire
	}
	for !r.bad && len(r.b) > 0 {
		r.bytes(int(min(r.number(), math.MaxInt32)))
	}
	return r.done(true)
}

func parseBoth(peer string, body []byte) (m data, a ack, err error) {
	r := decoder{b: body}
	m.session = r.session(peer)
	a.session = Session{Peer: peer, SenderBoot: m.session.ReceiverBoot, ReceiverBoot: m.session.SenderBoot, Number: r.number()}
	if err := a.parseBody(&r); err != nil {
		return m, a, err
	}
	return m, a, m.parseBody(&r)
}

// next removes and returns the message's next frame.
func (m *data) next() (payload []byte, ok bool) {
	if len(m.frames) == 0 {
		return nil, false
	}
	size, at := binary.Uvarint(m.frames)
	n := at + int(size)
	payload = m.frames[at:n:n]
	m.frames = m.frames[n:]
	return payload, true
}

// ack reports the latest applied frame and requests the missing frames from..to-1.
type ack struct {
	session  Session
	stamp    uint64
	applied  uint64
	from, to uint64
}

func (m ack) append(b []byte, tag uint32) []byte {
	return m.appendBody(appendSession(appendHeader(b, kindAck, tag), m.session))
}

func (m ack) appendBody(b []byte) []byte {
	return appendNumbers(b, m.stamp, m.applied, m.from, m.to-m.from)
}

func parseAck(peer string, body []byte) (m ack, err error) {
	r := decoder{b: body}
	m.session = r.session(peer)
	if err := m.parseBody(&r); err != nil {
		return m, err
	}
	return m, r.done(true)
}

func (m *ack) parseBody(r *decoder) error {
	m.stamp, m.applied, m.from = r.number(), r.number(), r.number()
	m.to = m.from + r.number()
	if m.to < m.from {
		return errWire
	}
	return r.done(false)
}

// appendRefusal appends a Refuse message. All versions must understand it, so its layout never changes.
func appendRefusal(b []byte, tag uint32, why string) []byte {
	return append(appendHeader(b, kindRefuse, tag), why[:min(len(why), 1024)]...)
}

// request starts an RPC. timeout is the time remaining when it was sent, so the clocks need not agree.
type request struct {
	boot, id uint64
	timeout  time.Duration
	method   string
	body     []byte
}

func (m request) append(b []byte, tag uint32) []byte {
	b = appendU64(appendHeader(b, kindRequest, tag), m.boot, m.id, uint64(m.timeout))
	return appendShort(b, m.method)
}

func parseRequest(body []byte) (m request, err error) {
	r := decoder{b: body}
	m = request{boot: r.u64(), id: r.u64(), timeout: time.Duration(r.u64()), method: string(r.short()), body: r.b}
	return m, r.done(false)
}

// response carries the outcome of an RPC: a body, or an error with its code.
type response struct {
	boot, id uint64
	failed   bool
	code     string
	body     []byte // the error text if failed is true
}

func (m response) append(b []byte, tag uint32) []byte {
	b = appendU64(appendHeader(b, kindResponse, tag), m.boot, m.id)
	if m.failed {
		return appendShort(append(b, 1), m.code)
	}
	return append(b, 0)
}

func parseResponse(body []byte) (m response, err error) {
	r := decoder{b: body}
	m = response{boot: r.u64(), id: r.u64()}
	if f := r.bytes(1); f != nil && f[0] != 0 {
		m.failed, m.code = true, string(r.short())
	}
	m.body = r.b
	return m, r.done(false)
}
