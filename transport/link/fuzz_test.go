package link

import (
	"context"
	"testing"

	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// discard is a Handler that ignores all events.
type discard struct{}

func (discard) OnSession(Session)               {}
func (discard) OnFrame(Session, uint64, []byte) {}
func (discard) OnSilence(Session)               {}
func (discard) OnResume(Session)                {}
func (discard) OnPeer(Session, bool)            {}
func (discard) OnAck(Session, uint64)           {}
func (discard) OnLapse(Session, bool)           {}

// FuzzReceive checks that arbitrary messages from a peer neither crash a hub nor exceed its limits. It sends
// two messages, because some states are reachable only after a first one.
func FuzzReceive(f *testing.F) {
	tag := clusterTag("test")
	in := Session{SenderBoot: 9, ReceiverBoot: 1, Number: 1}
	out := Session{SenderBoot: 1, ReceiverBoot: 9, Number: 7}
	frame := []byte{2, 'h', 'i'} // varint length, payload
	opened := open{9, 1, "test"}.append(nil, tag)
	granted := accept{out, 1, 5, 1000}.append(nil, tag)
	for _, pair := range [][2][]byte{
		{opened, append(data{in, 1, 1, 1, nil}.append(nil, tag), frame...)},
		{opened, append(data{in, 1, 1 << 63, 1 << 63, nil}.append(nil, tag), frame...)},
		{opened, data{in, 1, ^uint64(0), ^uint64(0), nil}.append(nil, tag)},
		{request{9, 0, 0, methodProbe, nil}.append(nil, tag), response{boot: 1}.append(nil, tag)},
		{append(appendShort(request{9, 0, 0, methodRelay, nil}.append(nil, tag), "b"), opened...),
			append(appendShort(request{9, 0, 0, methodRelayed, nil}.append(nil, tag), "b"), opened...)},
		{granted, ack{out, 6, 0, 0, ^uint64(0)}.append(nil, tag)},
		{granted, appendSession(appendHeader(nil, kindUnknown, tag), out)},
		{granted, appendSession(appendHeader(nil, kindOver, tag), out)},
		{request{9, 1, -1, "m", nil}.append(nil, tag), appendU64(appendHeader(nil, kindCancel, tag), 9, 1)},
		{response{boot: 1, id: 1, failed: true, code: "busy"}.append(nil, tag), appendRefusal(nil, tag, "no")},
	} {
		f.Add(pair[0], pair[1])
	}
	f.Fuzz(func(t *testing.T, first, second []byte) {
		h, err := New(testConfig("a", 1, "mem://a"), transporttest.NewNetwork(transporttest.NetworkConfig{}), discard{})
		if err != nil {
			t.Fatal(err)
		}
		if err := h.SetPeers(map[string]string{"b": "mem://b"}); err != nil {
			t.Fatal(err)
		}
		h.Handle("m", func(context.Context, string, []byte) ([]byte, error) { return nil, nil })
		close(h.ready)
		h.running.Store(true)
		defer h.calls.end()
		h.receive("b", first)
		h.receive("b", second)
		h.tick()
		h.flush()
		for s, st := range h.PeerStats() {
			if st.EarlyBytes > h.cfg.Window || st.Received > uint64(len(first)+len(second)) {
				t.Errorf("%s: %+v", s, st)
			}
		}
	})
}
