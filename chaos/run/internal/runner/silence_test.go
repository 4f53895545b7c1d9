package runner

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	zmq4 "github.com/pebbe/zmq4"
)

const testTimeout = 20 * time.Second

// requestReplay sends a replay request on a new connection.
func requestReplay(t *testing.T, endpoint string) *zmq4.Socket {
	s, err := zmq4.NewSocket(zmq4.DEALER)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	if err := errors.Join(s.SetLinger(0), s.SetRcvtimeo(testTimeout), s.Connect(endpoint)); err != nil {
		t.Fatal(err)
	}
	if _, err := s.SendMessage("", make([]byte, 8)); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestSilenceReplay(t *testing.T) {
	tr := engines(t)
	defer tr.Stop()
	e := tr.engines[silenceable]
	subscription, err := net.Dial("tcp", strings.TrimPrefix(e.Endpoint().Publish, "tcp://"))
	if err != nil {
		t.Fatal(err)
	}
	defer subscription.Close()
	_ = subscription.SetDeadline(time.Now().Add(testTimeout))
	if _, err := subscription.Read(make([]byte, 1)); err != nil { // the engine has accepted it
		t.Fatal(err)
	}

	_, restore, err := tr.SilenceReplay()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(subscription); err != nil {
		t.Errorf("the subscription did not end: %v", err)
	}
	unanswered := requestReplay(t, e.relay.endpoint())
	for deadline := time.Now().Add(testTimeout); tr.Unanswered() == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the request did not reach the engine")
		}
	}

	restore()
	if _, err := requestReplay(t, e.relay.endpoint()).RecvMessageBytes(0); err != nil {
		t.Errorf("no response after the silence: %v", err)
	}
	if frames, err := unanswered.RecvMessageBytes(zmq4.DONTWAIT); err == nil {
		t.Errorf("the silent endpoint sent %q", frames)
	}
}
