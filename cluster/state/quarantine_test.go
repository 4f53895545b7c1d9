package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

func TestQuarantine(t *testing.T) {
	s, apply := stripeLog(t)
	slow := Quarantine{Cause: "network"}
	set := Command{Quarantine: &SetQuarantine{Member: "b", Boot: 1, To: slow}}
	if err := apply(set); !errors.Is(err, ErrRefused) {
		t.Fatalf("before protocol 10: %v", err)
	}
	expect := func(s *State, err error, want Quarantine) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if m, _ := s.View().Member("b"); m.Quarantine != want || m.TakesStreams() != want.IsZero() {
			t.Fatalf("member %+v, want the quarantine %+v", m, want)
		}
	}
	expect(s, errors.Join(apply(Command{RaiseProtocol: new(Protocol10), Boots: []uint64{1, 1, 1}}), apply(set)), slow)

	var header struct{ Format int }
	image, err := s.Snapshot()
	if err = errors.Join(err, msgpack.Unmarshal(image, &header)); err != nil || header.Format != imageFormat {
		t.Fatalf("image of format %d: %v", header.Format, err)
	}
	fixture, err := os.ReadFile("testdata/image-4.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, image := range [][]byte{image, fixture} {
		restored, err := Restore(image)
		expect(restored, err, slow)
	}

	m, _ := s.View().Member("b")
	m.Quarantine, m.Link = Quarantine{}, "moved:1"
	expect(s, apply(Command{Introduce: &m}), slow)
	m.Boot++
	expect(s, apply(Command{Introduce: &m}), Quarantine{})
	if err := apply(set); !errors.Is(err, ErrRefused) {
		t.Errorf("the quarantine of an earlier process: %v", err)
	}
}
