package zmq

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

// lookupTimeout bounds one name lookup.
const lookupTimeout = 10 * time.Second

// receiver is the socket-type-specific half of a dialer or listener.
type receiver interface {
	transport.ConnHandler
	// connected reports a completed handshake.
	connected(c *conn)
	// deliver gets the frames of one message, valid until it returns.
	deliver(frames [][]byte)
}

// dialer keeps one connection to an endpoint, and reconnects with back-off. All fields belong to the loop
// goroutine. Lookup goroutines read only the endpoint, which is immutable.
type dialer struct {
	receiver
	loop     *loop
	what     string // for errors and logs: "subscribe tcp://..."
	endpoint endpoint
	role     role

	conn      *conn           // nil between attempts
	retry     transport.Timer // timer of the latest retry; nil before the first failure
	backoff   time.Duration   // delay before the next retry, without jitter
	addresses []netip.Addr    // of the endpoint's host name, as last resolved
	failures  int             // failed attempts; selects among the addresses
	warnAt    time.Time       // earliest time of the next warning
	closed    bool            // Close was called
	// peerFirst makes the next attempt name our socket type only after the peer has named its own. libzmq
	// closes if it rejects our type, often before it has sent a single byte, so we would never learn its type.
	peerFirst bool
}

// dial begins to connect. It fails only if this process cannot open another socket.
func (l *loop) dial(what string, e endpoint, r role, recv receiver) (*dialer, error) {
	d := &dialer{receiver: recv, loop: l, what: what, endpoint: e, role: r, backoff: reconnectMin}
	if err := l.add(d); err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	if e.name != "" {
		d.lookUp()
	} else if err := d.connect(e.address); err != nil {
		d.Close()
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return d, nil
}

// connect makes one attempt. It returns an error, and schedules no retry, if the attempt
// failed for a local reason.
func (d *dialer) connect(address netip.Addr) error {
	fd, to, err := d.endpoint.socket(address)
	if err != nil {
		return err
	}
	var window receiveWindow
	if d.role.subscription != nil && !address.IsLoopback() { // loopback has no network card to fill
		window = newReceiveWindow(fd)
	}
	if err = unix.Connect(fd, to); err != nil && err != unix.EINPROGRESS {
		unix.Close(fd)
		d.unreachable(err)
		d.retryLater()
		return nil
	}
	d.conn, err = d.loop.newConn(fd, &d.role, d, err != nil)
	if err != nil {
		return err
	}
	d.conn.tcpWindow = window
	handshake := d.role.handshake
	if d.peerFirst {
		d.conn.withheld = handshake[framing.GreetingSize:]
		handshake = handshake[:framing.GreetingSize]
	}
	d.conn.send(handshake)
	return nil
}

func (d *dialer) reconnect(address netip.Addr) {
	if err := d.connect(address); err != nil {
		d.fail("cannot open a socket; retrying", err)
		d.retryLater()
	}
}

func (d *dialer) retryLater() {
	d.failures++
	d.retry = d.loop.AfterFunc(d.backoff+rand.N(reconnectMin), func() {
		if d.endpoint.name != "" {
			d.lookUp()
		} else {
			d.reconnect(d.endpoint.address)
		}
	})
	d.backoff = min(2*d.backoff, reconnectMax)
}

// lookUp resolves the host name off the loop, then connects. Every attempt resolves anew,
// because a rescheduled engine keeps its name but not its address.
func (d *dialer) lookUp() {
	l := d.loop
	l.lookups.wait.Go(func() {
		ctx, cancel := context.WithTimeout(l.lookups.ctx, lookupTimeout)
		defer cancel()
		addresses, err := l.net.cfg.Resolve(ctx, d.endpoint.name)
		if err == nil && len(addresses) == 0 {
			err = fmt.Errorf("look up %s: no address", d.endpoint.name)
		}
		l.Post(func() { d.resolved(addresses, err) }) // refused once the loop has ended
	})
}

func (d *dialer) resolved(addresses []netip.Addr, err error) {
	if d.closed || d.loop.closing {
		return
	}
	if err != nil {
		d.warn("host is not known, it is tried again", err)
	} else {
		// Name servers rotate their records. Sorting keeps the choice stable, with IPv4 first.
		d.addresses = d.addresses[:0]
		for _, a := range addresses {
			d.addresses = append(d.addresses, a.Unmap())
		}
		slices.SortFunc(d.addresses, netip.Addr.Compare)
	}
	if len(d.addresses) == 0 {
		d.OnConnectFailure(fmt.Errorf("%w: %w", transport.ErrUnknownHost, err))
		d.retryLater()
		return
	}
	d.reconnect(d.addresses[d.failures%len(d.addresses)])
}

// warnEvery is the minimum interval between two warnings of one socket.
const warnEvery = time.Minute

func (d *dialer) warn(msg string, err error) {
	if now := time.Now(); !now.Before(d.warnAt) {
		d.warnAt = now.Add(warnEvery)
		d.loop.log.Warn(msg, "socket", d.what, "error", err)
	}
}

// fail reports why an attempt has failed, to the log and to the handler.
func (d *dialer) fail(msg string, err error) {
	d.warn(msg, err)
	d.OnConnectFailure(err)
}

// persistent reports whether more attempts have failed than an engine's shutdown would explain.
func (d *dialer) persistent() bool { return d.backoff > 4*reconnectMin }

func (d *dialer) unreachable(err error) {
	if d.persistent() {
		d.fail("cannot connect to an engine; check that it runs and publishes at this address", err)
	}
}

// ready implements connHandler.
func (d *dialer) ready(c *conn) {
	d.backoff = reconnectMin
	c.tcpWindow.begin(c.fd)
	d.connected(c)
}

// lost implements connHandler.
func (d *dialer) lost(c *conn, err error) {
	d.conn = nil
	d.diagnose(c, err)
	d.retryLater()
	if c.established {
		d.failures-- // try the same address first
		d.loop.count.disconnects.Add(1)
		var oversize *framing.OversizeError
		if errors.As(err, &oversize) {
			d.OnOversize(oversize.Before, oversize.Limit)
		}
		if !d.closed {
			d.OnDisconnect()
		}
	}
}

// diagnose reports why a connection has ended, and chooses the next attempt's handshake.
func (d *dialer) diagnose(c *conn, err error) {
	const rejected = "the peer at an engine's endpoint does not complete the handshake; reconnecting"
	wasPeerFirst := d.peerFirst
	d.peerFirst = false
	closedByPeer := errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EPIPE)
	switch {
	case errors.Is(err, errProtocol):
		d.warn("closed the connection to an engine; reconnecting", err)
	case c.established:
	case errors.Is(err, transport.ErrWrongPeer):
		d.peerFirst = true
		d.fail(rejected, err)
	case c.connecting:
		d.unreachable(err)
	case !d.persistent(): // an engine that is shutting down also ends the first attempts
	case !closedByPeer:
		d.fail(rejected, fmt.Errorf("the port is open, but its peer does not complete the ZeroMQ handshake: %w", err))
	case wasPeerFirst: // a proxy before a stopped engine does this too, so the port may be right
		d.fail(rejected, fmt.Errorf("the port is open, but its peer closes the connection without a ZeroMQ handshake: %w", err))
	default:
		d.peerFirst = true
	}
}

// Close implements transport.Socket.
func (d *dialer) Close() {
	if d.closed {
		return
	}
	d.closed = true
	d.loop.remove(d)
	if d.retry != nil {
		d.retry.Stop()
	}
	if d.conn != nil {
		d.conn.close()
		d.conn = nil
	}
}
