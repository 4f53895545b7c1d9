package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/hashicorp/memberlist"
)

// Meta is the metadata that a node advertises to all others. It changes rarely.
type Meta struct {
	Name      string // the operator's name for the node
	ServerID  string // identifies the node's data directory
	ClusterID string // empty until the node has bootstrapped or joined a cluster
	Boot      uint64 // boot ID, different for every process; never 0

	Raft, Link, HTTP string // addresses, host:port

	Zone    string
	Machine string // see state.Member
	Weight  float64
	Version string // software version, for display only
	// Protocol and MaxProtocol are the range of protocol versions that the node accepts. Nodes
	// whose ranges do not overlap refuse each other. MaxProtocol 0 means Protocol.
	Protocol, MaxProtocol int
	// Started is the process's start time by its own clock, in Unix milliseconds. Of two live processes with
	// the same ServerID, Peers reports the later one. It defaults to the time of New.
	Started int64
	// HasData is set if the node's Raft log is not empty. A node that sees such a peer does not bootstrap.
	HasData bool
}

// MetaMaxSize bounds a packed Meta, in bytes. memberlist sends several of them in one packet.
const MetaMaxSize = memberlist.MetaMaxSize

// metaVersion is the first byte of a packed Meta. New fields are appended without changing it. An unknown
// version is an error.
const metaVersion = 1

// ErrMeta means that a packed Meta is invalid.
var ErrMeta = errors.New("gossip meta damaged")

// Pack returns the wire form, at most MetaMaxSize bytes:
//
//	| version u8 | flags u8 (bit 0: HasData; bit 1 is ignored) | Protocol uvarint | Boot u64 | Started u64 | Weight f64 |
//	| Name | ServerID | ClusterID | Raft | Link | HTTP | Zone | Version |     each: length u8, bytes
//	| MaxProtocol uvarint |                                                  absent in release 0.1
//	| Machine |                                                              length u8, bytes; absent before release 0.7
//
// all little-endian. The forms of old releases are still read, so that their refusal can name the remedy.
func (m Meta) Pack() ([]byte, error) {
	b := make([]byte, 0, 256)
	b = append(b, metaVersion, 0)
	if m.HasData {
		b[1] |= 1
	}
	b = binary.AppendUvarint(b, uint64(max(m.Protocol, 0)))
	b = binary.LittleEndian.AppendUint64(b, m.Boot)
	b = binary.LittleEndian.AppendUint64(b, uint64(m.Started))
	b = binary.LittleEndian.AppendUint64(b, math.Float64bits(m.Weight))
	for _, s := range m.strings() {
		if len(*s) > math.MaxUint8 {
			return nil, m.tooLong(len(b) + len(*s))
		}
		b = append(b, byte(len(*s)))
		b = append(b, *s...)
	}
	b = binary.AppendUvarint(b, uint64(max(m.MaxProtocol, 0)))
	b = append(append(b, byte(len(m.Machine))), m.Machine...)
	if len(b) > MetaMaxSize || len(m.Machine) > math.MaxUint8 {
		return nil, m.tooLong(len(b))
	}
	return b, nil
}

func (m *Meta) strings() [8]*string {
	return [8]*string{&m.Name, &m.ServerID, &m.ClusterID, &m.Raft, &m.Link, &m.HTTP, &m.Zone, &m.Version}
}

// tooLong returns an ErrTooLong that names the longest field that an operator can shorten.
func (m Meta) tooLong(size int) error {
	longest, what := -1, ""
	for _, c := range []struct {
		what string
		s    string
	}{{"name", m.Name}, {"zone", m.Zone}, {"machine", m.Machine}, {"raft address", m.Raft}, {"link address", m.Link}, {"HTTP address", m.HTTP}, {"version", m.Version}} {
		if len(c.s) > longest {
			longest, what = len(c.s), c.what
		}
	}
	return fault(ErrTooLong, "The metadata of node %s takes %d bytes, but a gossip packet allows %d. Shorten its %s (%d bytes).",
		shorten(m.Name), size, MetaMaxSize, what, longest)
}

func shorten(s string) string {
	if len(s) > 40 {
		s = strings.ToValidUTF8(s[:40], "") + "…"
	}
	return fmt.Sprintf("%q", s)
}

// UnpackMeta decodes the output of Pack. It ignores trailing bytes, which a later version may add. It returns
// ErrMeta for invalid input.
func UnpackMeta(b []byte) (Meta, error) {
	bad := func(what string) (Meta, error) { return Meta{}, fmt.Errorf("%w: %s", ErrMeta, what) }
	if len(b) < 2 {
		return bad("too short")
	}
	if b[0] != metaVersion {
		return bad(fmt.Sprintf("version %d, not %d", b[0], metaVersion))
	}
	m := Meta{HasData: b[1]&1 != 0}
	b = b[2:]
	protocol, n := binary.Uvarint(b)
	if n <= 0 || protocol > math.MaxInt32 {
		return bad("protocol")
	}
	m.Protocol, b = int(protocol), b[n:]
	if len(b) < 24 {
		return bad("too short")
	}
	m.Boot = binary.LittleEndian.Uint64(b)
	m.Started = int64(binary.LittleEndian.Uint64(b[8:]))
	m.Weight = math.Float64frombits(binary.LittleEndian.Uint64(b[16:]))
	if math.IsNaN(m.Weight) || math.IsInf(m.Weight, 0) || m.Weight < 0 {
		return bad("weight")
	}
	b = b[24:]
	for _, s := range m.strings() {
		if len(b) < 1 || len(b) < 1+int(b[0]) {
			return bad("a text is cut off")
		}
		*s, b = string(b[1:1+int(b[0])]), b[1+int(b[0]):]
	}
	if len(b) > 0 {
		highest, n := binary.Uvarint(b)
		if n <= 0 || highest > math.MaxInt32 {
			return bad("highest protocol")
		}
		m.MaxProtocol, b = int(highest), b[n:]
	}
	if len(b) > 0 {
		if len(b) <= int(b[0]) {
			return bad("the machine is cut off")
		}
		m.Machine = string(b[1 : 1+int(b[0])])
	}
	if m.ServerID == "" || m.Name == "" {
		return bad("no name or no server id")
	}
	return m, nil
}
