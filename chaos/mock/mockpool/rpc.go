package mockpool

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"
)

// The functions' IDs, and the beginnings of their results, as Mooncake 0.3.14 sends them.
const (
	batchProbeKey          = 0xb7fb502f
	querySegmentStatusByID = 0x573fd453

	probeResult   = "\x5d\x8c\x5f\x2a\x0c\x84\x87\x0b\x01\x00" // with lengths of 2 bytes
	segmentResult = "\xa9\xe9\x51\x98\x04\x87\x01\x01\x00"
)

// ServeRPC serves the functions of the master's RPC port that kvcluster uses, and then closes the connection.
func (m *Master) ServeRPC(conn io.ReadWriteCloser) {
	defer conn.Close()
	le := binary.LittleEndian
	for header := make([]byte, 20); ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			return
		}
		body := make([]byte, le.Uint32(header[12:]))
		if _, err := io.ReadFull(conn, body); err != nil {
			return
		}
		arguments := body[5+slices.Index(body[5:], 0)+1:] // after the description of their type
		var result []byte
		m.locked(func() {
			switch le.Uint32(header[8:]) {
			case batchProbeKey:
				result = m.probe(arguments)
			case querySegmentStatusByID:
				result = m.segmentStatus(fmt.Sprint(le.Uint64(arguments), "-", le.Uint64(arguments[8:])))
			}
		})
		if _, err := conn.Write(slices.Concat(header[:8], le.AppendUint64(nil, uint64(len(result))), result)); err != nil {
			return
		}
	}
}

// probe expects lengths of 4 bytes.
func (m *Master) probe(arguments []byte) []byte {
	const policyBytes = 16
	var texts []string // the keys, and then the tenant
	for rest := arguments[policyBytes+4:]; len(rest) > 0; {
		end := 4 + binary.LittleEndian.Uint32(rest)
		texts = append(texts, string(rest[4:end]))
		rest = rest[end:]
	}
	keys, tenant := texts[:len(texts)-1], texts[len(texts)-1]
	result := binary.LittleEndian.AppendUint16([]byte(probeResult), uint16(len(keys)))
	for _, key := range keys {
		if m.serves(InTenant(tenant, key)) {
			result = append(result, 1, 1)
		} else {
			result = append(result, 1, 0)
		}
	}
	return result
}

func (m *Master) segmentStatus(id string) []byte {
	for name := range m.mounts {
		if m.segmentID(name) == id {
			return []byte(segmentResult + "\x01\x01\x00\x00\x00")
		}
	}
	return []byte(segmentResult + "\x00\x9b\xff\xff\xff") // SEGMENT_NOT_FOUND
}
