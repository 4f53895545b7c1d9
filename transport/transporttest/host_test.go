package transporttest

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// hostRig is a host with a subscription and a mesh, and counts what they receive.
type hostRig struct {
	transport.NopHandler
	host   *Host
	loop   transport.Loop
	socket flowSocket
	pub    transport.Publisher
	peer   transport.Mesh

	mu              sync.Mutex
	batches, frames int
	pongs           []bool
}

func (r *hostRig) locked(fn func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fn()
}

func (r *hostRig) OnMessage([][]byte)  { r.locked(func() { r.batches++ }) }
func (r *hostRig) OnPong(drained bool) { r.locked(func() { r.pongs = append(r.pongs, drained) }) }

// newHostRig sends 100 batches and 100 frames to a card that carries 20 per second.
func newHostRig(t *testing.T) *hostRig {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	n := NewNetwork(NetworkConfig{})
	r := &hostRig{host: n.Host("a")}
	r.host.SetBandwidth(20 * 2 * quantum)
	own, err := n.NewMesh(transport.MeshConfig{Name: "a", Bind: "a", Handler: func(string, []byte) { r.locked(func() { r.frames++ }) }})
	check(err)
	r.peer, err = n.NewMesh(transport.MeshConfig{Name: "b", Bind: "b", Handler: func(string, []byte) {}})
	check(err)
	t.Cleanup(func() { own.Close(); r.peer.Close() })
	check(r.peer.SetPeer("a", "a"))
	r.pub, err = n.NewPublisher(transport.PublisherConfig{Endpoint: "engine"})
	check(err)
	r.loop, err = r.host.NewLoop("loop")
	check(err)
	s, err := r.loop.Subscribe(transport.SubscribeConfig{Endpoint: "engine"}, r)
	check(err)
	r.socket = s.(flowSocket)
	go r.loop.Run(t.Context())
	for range 100 {
		check(r.pub.SendRaw(make([]byte, 2*quantum)))
		r.peer.Send("a", make([]byte, 2*quantum))
	}
	return r
}

func TestStreamsAndLinksShareTheCard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newHostRig(t)
		for _, step := range []struct {
			name            string
			do              func()
			batches, frames int
			pongs           []bool
		}{
			{"both flow", func() { r.socket.Ping() }, 10, 10, []bool{false}},
			{"the stream is paused", func() { r.socket.SetIntake(true, false) }, 10, 29, []bool{false}},
			{"the limit ends", func() { r.host.SetBandwidth(0); r.socket.SetIntake(false, true) }, 100, 100, []bool{false}},
			{"two pings", func() { r.socket.Ping(); r.socket.Ping() }, 100, 100, []bool{false, true}},
		} {
			r.loop.Post(step.do)
			time.Sleep(time.Second + time.Millisecond)
			r.locked(func() {
				if r.batches != step.batches || r.frames != step.frames || !slices.Equal(r.pongs, step.pongs) {
					t.Errorf("%s: %d batches, %d frames, pongs %v", step.name, r.batches, r.frames, r.pongs)
				}
			})
		}
	})
}

func TestCutEnginesAffectsOneHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newHostRig(t)
		for _, step := range []struct {
			host        string
			cut         bool
			connections int
		}{{"b", true, 1}, {"a", true, 0}, {"a", false, 1}} {
			r.host.Host(step.host).CutEngines(step.cut)
			time.Sleep(time.Second)
			if got := r.host.Connections("engine"); got != step.connections {
				t.Errorf("%+v: %d connections", step, got)
			}
		}
	})
}
