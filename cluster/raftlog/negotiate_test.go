package raftlog

import (
	"errors"
	"testing"
)

func TestWireNeedsACommonProtocol(t *testing.T) {
	ranges := [][2]int{{7, 13}, {14, 14}, {13, 14}, {14, 15}, {15, 15}, {15, 16}}
	for _, from := range ranges {
		for _, to := range ranges {
			a, b := newServer(t, "a", "one"), newServer(t, "b", "one")
			a.SetProtocols(func() (int, int) { return from[0], from[1] })
			b.SetProtocols(func() (int, int) { return to[0], to[1] })
			common := max(from[0], to[0]) <= min(from[1], to[1])
			for call, err := range a.everyCall("b", b.LocalAddr()) {
				if common && err != nil || !common && !errors.Is(err, ErrForeignServer) {
					t.Errorf("%s from %v to %v: %v", call, from, to, err)
				}
			}
		}
	}
}
