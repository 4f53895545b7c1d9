package misses

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vmihailenco/msgpack/v5"
)

// message travels between nodes.
type message struct {
	Batches []batch  `msgpack:"batches,omitempty"`
	Reports []report `msgpack:"reports,omitempty"`
}

// encode returns the wire form, in which the API's types have their JSON keys.
func (m *message) encode() []byte {
	for i := range m.Batches {
		b := &m.Batches[i]
		b.Packed, _ = binary.Append(nil, binary.LittleEndian, b.samples) // a sample has a fixed size
	}
	var out bytes.Buffer
	e := msgpack.NewEncoder(&out)
	e.SetCustomStructTag("json")
	e.UseCompactInts(true)
	_ = e.Encode(m) // these types always encode
	return out.Bytes()
}

func decodeMessage(body []byte) (m message, err error) {
	d := msgpack.NewDecoder(bytes.NewReader(body))
	d.SetCustomStructTag("json")
	if err := d.Decode(&m); err != nil {
		return message{}, fmt.Errorf("decode the figures of misses: %w", err)
	}
	for i := range m.Batches {
		b := &m.Batches[i]
		b.samples = make([]sample, len(b.Packed)/binary.Size(sample{}))
		_, err := binary.Decode(b.Packed, binary.LittleEndian, b.samples)
		if err != nil || b.Level > maxLevel || b.BlockSize == 0 {
			return message{}, errors.New("a batch of misses is invalid")
		}
	}
	for i := range m.Reports {
		if !m.Reports[i].isValid() {
			return message{}, errors.New("a report of misses is invalid")
		}
	}
	return m, nil
}

// isValid reports whether the report has all that the advice reads.
func (r *report) isValid() bool {
	describesEvictions := r.forCapacity() == 0 || r.EvictedAfter != nil
	describesChanges := r.Outcomes.ChangedPrefix == 0 && r.MaybeChanged == 0 || r.DivergesAt != nil
	return describesEvictions && describesChanges && len(r.Curve) > 0 && r.Level <= maxLevel
}
