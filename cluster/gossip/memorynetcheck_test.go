package gossip

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

const addrA, addrB = "10.0.0.1:1", "10.0.0.2:1"

func pairOf(t *testing.T) (*memoryNetwork, *memoryTransport, *memoryTransport) {
	t.Helper()
	n := newMemoryNetwork(1)
	return n, mustTransport(t, n, addrA), mustTransport(t, n, addrB)
}

func mustTransport(t *testing.T, n *memoryNetwork, address string) *memoryTransport {
	t.Helper()
	tr, err := n.Transport(address)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

// receivedPackets returns the packets that have arrived.
func receivedPackets(tr *memoryTransport) (out []string) {
	for {
		select {
		case p := <-tr.PacketCh():
			out = append(out, p.From.String()+" "+string(p.Buf))
		default:
			return out
		}
	}
}

func sendPacket(t *testing.T, from *memoryTransport, to, text string) {
	t.Helper()
	buf := []byte(text)
	if _, err := from.WriteTo(buf, to); err != nil {
		t.Fatal(err)
	}
	clear(buf) // the sender may reuse its buffer
}

func wantPackets(t *testing.T, tr *memoryTransport, packets ...string) {
	t.Helper()
	have := receivedPackets(tr)
	if len(have) != len(packets) {
		t.Errorf("%s got %q, want %q", tr.address, have, packets)
		return
	}
	for i := range have {
		if have[i] != packets[i] {
			t.Errorf("%s got %q, want %q", tr.address, have, packets)
		}
	}
}

func TestMemoryPackets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, x, y := pairOf(t)
		sendPacket(t, x, addrB, "one")
		wantPackets(t, y, addrA+" one")
		n.Cut(addrA, addrB)
		sendPacket(t, x, addrB, "lost")
		sendPacket(t, y, addrA, "the other way")
		wantPackets(t, y)
		wantPackets(t, x, addrB+" the other way")
		n.Heal()
		n.Pause(addrB)
		sendPacket(t, x, addrB, "lost")
		sendPacket(t, y, addrA, "lost")
		n.Resume(addrB)
		wantPackets(t, x)
		wantPackets(t, y)
		n.SetDelay(func(from, _ string) time.Duration {
			if from == addrA {
				return time.Second
			}
			return 0
		})
		sendPacket(t, x, addrB, "late")
		sendPacket(t, y, addrA, "at once")
		wantPackets(t, x, addrB+" at once")
		wantPackets(t, y)
		time.Sleep(time.Second)
		synctest.Wait()
		wantPackets(t, y, addrA+" late")
		sendPacket(t, x, addrB, "cut on its way")
		n.Cut(addrA, addrB)
		time.Sleep(2 * time.Second)
		wantPackets(t, y)
		n.Heal()
		n.SetDelay(nil)
		sendPacket(t, x, "10.0.0.9:1", "to nobody")
		if s := n.Stats(); s.Packets != 9 || s.Lost != 5 {
			t.Errorf("stats %+v", s)
		}
		for range 2 * packetBacklog {
			sendPacket(t, x, addrB, "many")
		}
		if have := len(receivedPackets(y)); have != packetBacklog {
			t.Errorf("%d packets waited", have)
		}
	})
}

func TestMemoryLoss(t *testing.T) {
	n, x, y := pairOf(t)
	n.SetLoss(0.3)
	for range packetBacklog {
		sendPacket(t, x, addrB, "x")
	}
	if have := len(receivedPackets(y)); have < packetBacklog/2 || have > packetBacklog*9/10 {
		t.Errorf("%d of %d packets came with a loss of 0.3", have, packetBacklog)
	}
}

func TestMemoryStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, x, y := pairOf(t)
		open := func() (net.Conn, net.Conn) {
			t.Helper()
			c, err := x.DialTimeout(addrB, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			return c, <-y.StreamCh()
		}
		c, d := open()
		if c.RemoteAddr().String() != addrB || d.RemoteAddr().String() != addrA || c.LocalAddr().String() != addrA {
			t.Errorf("addresses %v %v", c.RemoteAddr(), d.RemoteAddr())
		}
		go func() { _, _ = c.Write([]byte("hello")) }()
		buf := make([]byte, 5)
		if _, err := io.ReadFull(d, buf); err != nil || string(buf) != "hello" {
			t.Errorf("%s, %v", buf, err)
		}
		broken := func(what string, c net.Conn) {
			t.Helper()
			_ = c.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := c.Read(buf); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: the stream is open (%v)", what, err)
			}
		}
		n.Cut(addrB, addrA) // one direction breaks a stream
		broken("cut", c)
		begin := time.Now()
		_, err := x.DialTimeout(addrB, time.Second)
		var timeout net.Error
		if !errors.As(err, &timeout) || !timeout.Timeout() || time.Since(begin) != time.Second {
			t.Errorf("dial across a cut: %v after %v", err, time.Since(begin))
		}
		n.Heal()
		c, d = open()
		n.Pause(addrB)
		broken("pause", d)
		n.Resume(addrB)
		c, d = open()
		if err := d.Close(); err != nil {
			t.Error(err)
		}
		broken("close", c)
		if len(n.mu.streams) != 0 {
			t.Errorf("%d streams are remembered", len(n.mu.streams))
		}
		c, _ = open()
		n.Kill(addrB)
		broken("kill", c)
		if _, err := x.DialTimeout(addrB, time.Second); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial to a dead process: %v", err)
		}
		if _, err := y.DialTimeout(addrA, time.Second); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a dead process dials: %v", err)
		}
		sendPacket(t, y, addrA, "from the dead")
		wantPackets(t, x)
	})
}

func TestMemoryAddresses(t *testing.T) {
	n, x, _ := pairOf(t)
	if _, err := n.Transport(addrA); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("taken: %v", err)
	}
	if _, err := n.Transport("nonsense"); err == nil {
		t.Error("nonsense is an address")
	}
	if ip, port, err := x.FinalAdvertiseAddr("", 0); err != nil || ip.String() != "10.0.0.1" || port != 1 {
		t.Errorf("%v:%d, %v", ip, port, err)
	}
	n.Kill(addrA)
	again := mustTransport(t, n, addrA)
	if err := errors.Join(x.Shutdown(), x.Shutdown()); err != nil { // must not release the new transport's address
		t.Error(err)
	}
	if _, err := n.Transport(addrA); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("the successor's address: %v", err)
	}
	if err := again.Shutdown(); err != nil {
		t.Error(err)
	}
	mustTransport(t, n, addrA)
}

// Shutdown aborts a dial that is blocked by a network partition.
func TestMemoryShutdownEndsDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, x, _ := pairOf(t)
		n.Cut(addrA, addrB)
		done := make(chan error, 1)
		go func() {
			_, err := x.DialTimeout(addrB, time.Hour)
			done <- err
		}()
		synctest.Wait()
		if err := x.Shutdown(); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		select {
		case err := <-done:
			if !errors.Is(err, net.ErrClosed) {
				t.Error(err)
			}
		default:
			t.Error("the dial goes on")
		}
	})
}
