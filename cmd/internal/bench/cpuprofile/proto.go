package cpuprofile

import (
	"encoding/binary"
	"errors"
)

// profileData holds the needed fields of pprof's profile.proto.
type profileData struct {
	samples []profileSample
	lines   map[uint64][]uint64 // functions of a location, inlined ones first
	names   map[uint64]uint64   // function ID to index in text
	text    []string
}

type profileSample struct {
	locations []uint64 // innermost first
	count     int64
}

var errProto = errors.New("malformed protocol buffer")

func parseProfile(raw []byte) (*profileData, error) {
	p := &profileData{lines: map[uint64][]uint64{}, names: map[uint64]uint64{}}
	err := eachField(raw, func(field uint64, _ uint64, b []byte) error {
		switch field {
		case 2: // sample: locations = 1, values = 2, of which the first is a count
			var s profileSample
			var values []uint64
			err := eachField(b, func(f, v uint64, b []byte) (err error) {
				switch f {
				case 1:
					s.locations, err = appendNumbers(s.locations, v, b)
				case 2:
					values, err = appendNumbers(values, v, b)
				}
				return err
			})
			if err != nil || len(values) == 0 {
				return errors.Join(err, errProto)
			}
			s.count = int64(values[0])
			p.samples = append(p.samples, s)
		case 4: // location: id = 1, line = 4 with function = 1
			var id uint64
			var fns []uint64
			err := eachField(b, func(f, v uint64, b []byte) error {
				switch f {
				case 1:
					id = v
				case 4:
					return eachField(b, func(f, v uint64, _ []byte) error {
						if f == 1 {
							fns = append(fns, v)
						}
						return nil
					})
				}
				return nil
			})
			p.lines[id] = fns
			return err
		case 5: // function: id = 1, name = 2
			var id, name uint64
			err := eachField(b, func(f, v uint64, _ []byte) error {
				switch f {
				case 1:
					id = v
				case 2:
					name = v
				}
				return nil
			})
			p.names[id] = name
			return err
		case 6:
			p.text = append(p.text, string(b))
		}
		return nil
	})
	return p, err
}

// eachField calls fn for every field of a message. v holds a varint, and b a length-delimited value.
func eachField(raw []byte, fn func(field, v uint64, b []byte) error) error {
	for len(raw) > 0 {
		key, n := binary.Uvarint(raw)
		if n <= 0 {
			return errProto
		}
		raw = raw[n:]
		var v uint64
		var b []byte
		switch key & 7 {
		case 0:
			if v, n = binary.Uvarint(raw); n <= 0 {
				return errProto
			}
			raw = raw[n:]
		case 1, 5:
			if n = 8; key&7 == 5 {
				n = 4
			}
			if len(raw) < n {
				return errProto
			}
			raw = raw[n:]
		case 2:
			size, n := binary.Uvarint(raw)
			if n <= 0 || size > uint64(len(raw)-n) {
				return errProto
			}
			b, raw = raw[n:n+int(size)], raw[n+int(size):]
		default:
			return errProto
		}
		if err := fn(key>>3, v, b); err != nil {
			return err
		}
	}
	return nil
}

// appendNumbers appends a repeated number, packed or single.
func appendNumbers(dst []uint64, v uint64, b []byte) ([]uint64, error) {
	if b == nil {
		return append(dst, v), nil
	}
	for len(b) > 0 {
		x, n := binary.Uvarint(b)
		if n <= 0 {
			return dst, errProto
		}
		dst, b = append(dst, x), b[n:]
	}
	return dst, nil
}
