package zmtp

import (
	"errors"
	"slices"
	"strings"
	"testing"

	zmq4 "github.com/pebbe/zmq4"
)

// These tests use libzmq as the reference for the wire format, once as sender and once as receiver.

// sizes covers both sides of the thresholds at which a message is encoded or read differently.
var sizes = []int{0, 1, 255, 256, readBuffer, readBuffer + 1, 5 * maxPrealloc}

func text(size int) string { return strings.Repeat("0123456", size/7+1)[:size] }

func socket(t *testing.T, kind zmq4.Type, identity string) *zmq4.Socket {
	ctx, err := zmq4.NewContext()
	if err != nil {
		t.Fatal(err)
	}
	s, err := ctx.NewSocket(kind)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close(); ctx.Term() })
	if err := errors.Join(s.SetIdentity(identity), s.SetLinger(0), s.SetRcvtimeo(waitTimeout)); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestFromDealerOfLibzmq(t *testing.T) {
	a, got := listen(t, "a")
	s := socket(t, zmq4.DEALER, "b")
	if err := s.Connect(a.Endpoint()); err != nil {
		t.Fatal(err)
	}
	for _, size := range sizes {
		if _, err := s.Send(text(size), 0); err != nil {
			t.Fatal(err)
		}
		expect(t, got, "b:"+text(size))
	}
}

func TestToRouterOfLibzmq(t *testing.T) {
	a, _ := listen(t, "a")
	s := socket(t, zmq4.ROUTER, "b")
	if err := s.Bind("tcp://127.0.0.1:*"); err != nil {
		t.Fatal(err)
	}
	endpoint, err := s.GetLastEndpoint()
	if err = errors.Join(err, a.SetPeer("b", endpoint)); err != nil {
		t.Fatal(err)
	}
	for _, size := range sizes {
		send(t, a, "b", text(size))
		if got, err := s.RecvMessage(0); err != nil || !slices.Equal(got, []string{"a", text(size)}) {
			t.Fatalf("%d bytes came as %.40q: %v", size, got, err)
		}
	}
}
