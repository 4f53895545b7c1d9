package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// The fixture is the image of the state built here.
func TestImageOfFormat5(t *testing.T) {
	want := Member{Name: "a", Boot: 1, Phase: Leaving, Machine: "host-1", Reduced: 1, LeavesAtShutdown: true}
	s := New()
	s.protocol, s.members["a"] = Protocol11, new(want)
	written, err := s.Snapshot()
	fixture, readErr := os.ReadFile("testdata/image-5.msgpack")
	for format, image := range map[int][]byte{lowestImageFormat: written, 5: fixture} {
		var header struct{ Format int }
		restored, restoreErr := Restore(image)
		if err := errors.Join(err, readErr, restoreErr, msgpack.Unmarshal(image, &header)); err != nil {
			t.Fatal(err)
		}
		if got := *restored.members["a"]; got != want || header.Format != format {
			t.Errorf("image of format %d with %+v", header.Format, got)
		}
	}
}
