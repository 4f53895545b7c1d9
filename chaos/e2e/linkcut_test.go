package e2e

import (
	"bytes"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
)

// linkFilter forwards connections to a link port, and drops those of one peer while cut is set.
type linkFilter struct {
	to, peer string
	cut      atomic.Bool
}

func (f *linkFilter) serve(l net.Listener) {
	for {
		in, err := l.Accept()
		if err != nil {
			return
		}
		go f.forward(in)
	}
}

func (f *linkFilter) forward(in net.Conn) {
	defer in.Close()
	out, err := net.Dial("tcp", f.to)
	if err != nil {
		return
	}
	defer out.Close()
	go func() {
		_, _ = io.Copy(in, out)
		in.Close()
	}()
	identity := append(append([]byte("Identity\x00\x00\x00"), byte(len(f.peer))), f.peer...)
	var handshake []byte
	for buf := make([]byte, 32<<10); ; {
		n, err := in.Read(buf)
		if len(handshake) < 256 {
			handshake = append(handshake, buf[:n]...)
		}
		if err != nil || f.cut.Load() && bytes.Contains(handshake, identity) {
			return
		}
		if _, err := out.Write(buf[:n]); err != nil {
			return
		}
	}
}

// n2 cannot connect to the link port of n3. The relay is reported while the network partition lasts.
func TestClusterLinkCut(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	filter := &linkFilter{peer: "n2"}
	urls := startNodes(t, 3, func(c *node.Config) {
		if c.Name != "n3" {
			return
		}
		advertised := func(address string) string { return strings.Replace(address, "127.0.0.1", "127.0.0.2", 1) }
		at := c.Cluster
		at.Advertise, at.Gossip, at.Raft, filter.to = "127.0.0.2", advertised(at.Gossip), advertised(at.Raft), at.Link
		l, err := net.Listen("tcp", advertised(at.Link))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go filter.serve(l)
	})

	fired := expectAlerts(t, urls, "KVClusterLinkCut")
	filter.cut.Store(true)
	fired()
	awaitProblem(t, urls[0], "link_cut")
	filter.cut.Store(false)
	expectAlerts(t, urls, "KVClusterLinkCut")
}
