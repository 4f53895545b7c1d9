package mockdynamo

import (
	"bytes"
	"strings"
	"testing"
)

func FuzzReadRequest(f *testing.F) {
	f.Add([]byte("\x00\x01p\x00\x02{}\x00\x00\x00\x1b\x00\x00\x00\x00\x00\x00\x00\x02" + strings.Repeat("\x00", 16) + "{}\x80"))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if _, body, _ := readRequest(bytes.NewReader(frame)); !bytes.Contains(frame, body) {
			t.Errorf("the body %q is not part of the frame", body)
		}
	})
}
