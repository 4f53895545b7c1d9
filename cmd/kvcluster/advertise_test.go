package main

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// Nodes listen on boundIP. Their peers must come through translators on publicIP.
const boundIP, publicIP = "127.0.0.61", "127.0.0.62"

// translate forwards a TCP and UDP port from publicIP to boundIP, and counts TCP connections.
func translate(t *testing.T, connections *atomic.Int32) (port string) {
	l, err := net.Listen("tcp", publicIP+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	_, port, _ = net.SplitHostPort(l.Addr().String())
	target, _ := net.ResolveUDPAddr("udp", boundIP+":"+port)
	packets, err := net.ListenPacket("udp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { packets.Close() })
	go func() {
		for buf := make([]byte, 1<<16); ; {
			n, _, err := packets.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = packets.WriteTo(buf[:n], target)
		}
	}()
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target.String())
			if err != nil {
				in.Close()
				continue
			}
			connections.Add(1)
			go func() { _, _ = io.Copy(out, in); out.Close() }()
			go func() { _, _ = io.Copy(in, out); in.Close() }()
		}
	}()
	return port
}

func TestNodesConnectThroughTheirAdvertisedAddresses(t *testing.T) {
	cleanEnvironment(t)
	var gossip, raft, link atomic.Int32
	ports := []string{translate(t, &gossip), translate(t, &gossip)}
	dir := t.TempDir()
	for i, port := range ports {
		name := fmt.Sprint("n", i)
		beside(t, "serve", "--listen", "127.0.0.1:0", "--address-file", filepath.Join(dir, name+".address"), "--name", name, "--data", filepath.Join(dir, name),
			"--partitions", "8", "--drain-timeout", "0", "--advertise", publicIP, "--host", boundIP,
			"--gossip", boundIP+":"+port, "--raft", boundIP+":"+translate(t, &raft), "--link", boundIP+":"+translate(t, &link),
			"--seeds", publicIP+":"+ports[0]+","+publicIP+":"+ports[1])
	}
	node := awaitFile(t, filepath.Join(dir, "n1.address"))
	awaitTrue(t, func() string {
		code, out, errs := kvcluster(t, "members", "--json", "-s", node)
		if code != exitOK {
			return errs
		}
		active := 0
		for _, m := range parsed[[]api.Member](t, out) {
			if m.Alive && m.Phase == "active" && strings.Contains(m.Address, publicIP) {
				active++
			}
		}
		if active != 2 || min(gossip.Load(), raft.Load(), link.Load()) == 0 {
			return fmt.Sprintf("%d gossip, %d Raft and %d link connections; members %s", gossip.Load(), raft.Load(), link.Load(), out)
		}
		return ""
	})
}
