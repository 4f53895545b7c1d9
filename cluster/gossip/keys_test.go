package gossip

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
)

func TestNodeWithAKeyRefusesPlaintext(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		cfg := w.config(1)
		cfg.Key = bytes.Repeat([]byte{7}, 32)
		keyed := w.startConfig(cfg, addrOf(1))
		keyless := w.start(2)
		list, _ := keyless.running()
		at, _ := keyed.running()

		_, pingErr := list.Ping(keyed.nodeName(), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addrOf(1))))
		_, streamErr := list.Join([]string{addrOf(1)})
		greetErr := keyless.Join(t.Context(), []string{addrOf(1)})
		if pingErr == nil || streamErr == nil || !errors.Is(greetErr, ErrWrongKey) {
			t.Errorf("packet: %v; stream: %v; greeting: %v", pingErr, streamErr, greetErr)
		}
		synctest.Wait()
		if at.NumMembers() != 1 {
			t.Errorf("%d members", at.NumMembers())
		}
	})
}
