package pacedfleet

import "github.com/tinylib/msgp/msgp"

const msgpackNil, msgpackMap = 0xc0, 0x80

// appendText writes the empty string as nil.
func appendText(b []byte, s string) []byte {
	if s == "" {
		return append(b, msgpackNil)
	}
	return msgp.AppendString(b, s)
}

// eventWriter appends one event, which is a map of at most 15 fields. Values have their shortest form, as in vLLM.
type eventWriter struct {
	b    []byte
	head int // the offset of the map's length
}

func beginEvent(b []byte, kind string) eventWriter {
	w := eventWriter{b: append(b, msgpackMap), head: len(b)}
	w.text("type", kind)
	return w
}

func (w *eventWriter) key(name string) {
	w.b[w.head]++
	w.b = appendText(w.b, name)
}

func (w *eventWriter) text(name, value string) {
	w.key(name)
	w.b = appendText(w.b, value)
}

func (w *eventWriter) number(name string, value int) {
	w.key(name)
	w.b = msgp.AppendUint64(w.b, uint64(value))
}

// optional writes 0 as nil.
func (w *eventWriter) optional(name string, value uint64) {
	w.key(name)
	if value == 0 {
		w.b = append(w.b, msgpackNil)
		return
	}
	w.b = msgp.AppendUint64(w.b, value)
}

// list begins a field, whose elements the caller appends.
func (w *eventWriter) list(name string, length int) {
	w.key(name)
	w.b = msgp.AppendArrayHeader(w.b, uint32(length))
}
