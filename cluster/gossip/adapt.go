package gossip

import (
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

func adaptTransport(t memberlist.Transport) memberlist.NodeAwareTransport {
	if complete, ok := t.(memberlist.NodeAwareTransport); ok {
		return complete
	}
	return nodeAwareAdapter{t}
}

// nodeAwareAdapter adapts a Transport to NodeAwareTransport by ignoring node names.
type nodeAwareAdapter struct{ memberlist.Transport }

func (t nodeAwareAdapter) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

func (t nodeAwareAdapter) DialAddressTimeout(a memberlist.Address, d time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, d)
}
