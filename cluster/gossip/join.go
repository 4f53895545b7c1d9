package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// maxGreetings bounds the concurrent greetings of one Join or Survey.
const maxGreetings = 8

// Join greets the nodes at the addresses (host:port) and joins their gossip. It succeeds if it joins at least
// one, and skips this node's own address.
//
// Join joins no node if any address yields ErrNameInUse or ErrIdentityInUse. If this node has no cluster and
// finds two, it joins none and returns ErrOtherCluster. If no address can be joined, it returns the errors of
// all of them: ErrUnresolved, ErrNoResponse, ErrNotGossip, ErrOtherLabel, ErrWrongKey, ErrOtherCluster,
// ErrOtherProtocol, ErrOtherNetwork or ErrClock.
func (g *Gossip) Join(ctx context.Context, addrs []string) error {
	_, err := g.join(ctx, addrs, true)
	return err
}

// join returns the number of nodes that it joined. Unless strict, it is a retry: clock skew is only a warning, and
// a node with a cluster skips nodes without one, which choose theirs by their own seeds.
func (g *Gossip) join(ctx context.Context, addrs []string, strict bool) (int, error) {
	list, err := g.running()
	if err != nil {
		return 0, fmt.Errorf("join: %w", err)
	}
	targets, errs := g.targets(ctx, addrs)
	var found []target
	var otherFamily []error // expected for a name with both families
	self := false
	for _, r := range g.greetAll(ctx, targets, strict) {
		switch {
		case errors.Is(r.err, errSelf):
			self = true
		case errors.Is(r.err, ErrNameInUse), errors.Is(r.err, ErrIdentityInUse):
			return 0, r.err
		case errors.Is(r.err, ErrNoResponse) && hostOf(r.address).Is4() != hostOf(g.Address()).Is4():
			otherFamily = append(otherFamily, r.err)
		case r.err != nil:
			errs = append(errs, r.err)
		case !strict && r.meta.ClusterID == "" && g.Cluster() != "":
			errs = append(errs, fault(ErrNoResponse, "The node %q at %s belongs to no cluster yet.", r.meta.Name, r))
		default:
			found = append(found, r)
		}
	}
	if err := ctx.Err(); err != nil {
		return 0, fmt.Errorf("join: %w", err)
	}
	if len(found) == 0 {
		errs = append(errs, otherFamily...)
		switch {
		case len(errs) == 0 && self:
			errs = append(errs, fault(ErrNoResponse, "Only this node responds at %s. Give the address of another node.", strings.Join(addrs, ", ")))
		case len(errs) == 0:
			errs = append(errs, fault(ErrNoResponse, "No address to join. Give the gossip address of a cluster member."))
		}
		return 0, errors.Join(errs...)
	}
	if err := g.oneCluster(found); err != nil {
		return 0, err
	}
	for _, err := range errs {
		g.log.emit(slog.LevelWarn, "seed "+err.Error(), "a node was not joined", "err", err)
	}
	return g.joinMemberlist(ctx, list, found)
}

// oneCluster fails when a node without a cluster would have to choose between two.
func (g *Gossip) oneCluster(found []target) error {
	_, cluster := g.table.own()
	var first target
	for _, r := range found {
		switch {
		case cluster != "" || r.meta.ClusterID == "":
		case first.address == "":
			first = r
		case otherCluster(first.meta.ClusterID, r.meta):
			return fault(ErrOtherCluster, "The node %q at %s belongs to the cluster %s, and %q at %s to %s. Stop the nodes of the one that is not wanted.",
				first.meta.Name, first, first.meta.ClusterID, r.meta.Name, r, r.meta.ClusterID)
		}
	}
	return nil
}

// joinMemberlist makes memberlist exchange its full state with the greeted nodes.
func (g *Gossip) joinMemberlist(ctx context.Context, list *memberlist.Memberlist, found []target) (int, error) {
	var at, named []string
	for _, r := range found {
		if id := r.meta.ClusterID; id != "" && !g.adopt(id) {
			g.log.emit(slog.LevelWarn, "two clusters", "a node was not joined: it belongs to another cluster than one that was joined a moment ago", "at", r.address, "cluster", id)
			continue
		}
		at = append(at, r.address)
		named = append(named, nodeName(r.meta)+"/"+r.address) // mixedTransport needs the name
	}
	type outcome struct {
		n   int
		err error
	}
	done := make(chan outcome, 1)
	go func() { // memberlist's timeouts bound this to DialTimeout per address
		n, err := list.Join(named)
		done <- outcome{n, err}
	}()
	select {
	case o := <-done:
		if o.n == 0 {
			return 0, fault(ErrNoResponse, "The nodes at %s answered and then could not be joined (%v). Try again.", strings.Join(at, ", "), singleLine(o.err))
		}
		return o.n, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("join: %w", ctx.Err())
	}
}

// singleLine returns an error's message on one line.
func singleLine(err error) string {
	if err == nil {
		return "no reason given"
	}
	return strings.Join(strings.Fields(err.Error()), " ")
}

// Cluster returns this node's cluster ID: that of its Meta, or else of the first node that it joined, or else "".
func (g *Gossip) Cluster() string {
	_, cluster := g.table.own()
	return cluster
}

// adopt records id as this node's cluster if it has none, so that the node cannot bridge two clusters.
// It reports whether id is this node's cluster.
func (g *Gossip) adopt(id string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.cluster == "" {
		g.mu.cluster = id
		g.table.setMeta(g.mu.meta, id)
	}
	return g.mu.cluster == id
}

// target is an address to greet, and the outcome of the greeting.
type target struct {
	address string // IP:port
	given   string // the address before resolution
	meta    Meta   // the responder's metadata
	err     error
}

func (t target) String() string {
	if t.given == t.address || t.given == "" {
		return t.address
	}
	return t.given + " (" + t.address + ")"
}

// targets resolves addresses and removes duplicates.
func (g *Gossip) targets(ctx context.Context, addrs []string) (out []target, errs []error) {
	for _, addr := range addrs {
		resolved, err := g.cfg.resolve(ctx, strings.TrimSpace(addr))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, a := range resolved {
			if !slices.ContainsFunc(out, func(t target) bool { return t.address == a }) {
				out = append(out, target{address: a, given: addr})
			}
		}
	}
	return out, errs
}

func (g *Gossip) greetAll(ctx context.Context, targets []target, strict bool) []target {
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxGreetings)
	for i := range targets {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			t := &targets[i]
			if t.err = ctx.Err(); t.err == nil {
				t.meta, t.err = g.examine(*t, strict)
				g.noteIncompatibility(t.err)
			}
		})
	}
	wg.Wait()
	return targets
}

var errSelf = errors.New("this node itself")

// examine greets a node and checks whether this node may join it.
func (g *Gossip) examine(t target, strict bool) (Meta, error) {
	before := time.Now()
	reply, err := g.greet(t)
	if err != nil {
		return Meta{}, err
	}
	trip := time.Since(before)
	own, cluster := g.table.own()
	other := reply.self
	if otherCluster(cluster, other) { // checked first, because names need not be unique across clusters
		g.noteForeignNode(other)
		return other, fault(ErrOtherCluster, "The node %q at %s belongs to the cluster %s, and this node to %s. Use an empty data directory, or join a member of this node's cluster.",
			other.Name, t, other.ClusterID, cluster)
	}
	if err := checkConflict(own, other, t.String()); err != nil {
		return other, err
	}
	if !own.sharesProtocol(other) {
		return other, fault(ErrOtherProtocol, "The node %q at %s speaks protocol version %s (software %s), and this node %s (software %s). %s",
			other.Name, t, other.protocols(), orUnknown(other.Version), own.protocols(), orUnknown(own.Version), protocolRemedy(other))
	}
	if cluster == "" { // members keep their cluster, also while its addresses change
		if err := g.checkNetwork(own, other, t); err != nil {
			return other, err
		}
	}
	for _, r := range reply.rivals {
		if err := g.confirmRival(own, r); err != nil {
			return other, err
		}
	}
	// The response was written about half a round trip ago.
	skew := g.cfg.Clock().Add(-trip / 2).Sub(reply.time)
	if skew.Abs() > g.cfg.MaxSkew+trip/2 {
		word := "ahead of"
		if skew < 0 {
			word = "behind"
		}
		err := fault(ErrClock, "The clock of this node is %v %s the clock of %q at %s. Set both clocks, for example by NTP.",
			skew.Abs().Round(time.Second/10), word, other.Name, t)
		if strict {
			return other, err
		}
		g.log.emit(slog.LevelWarn, "clock "+other.ServerID, err.Error())
	}
	return other, nil
}

// otherCluster reports whether a node belongs to another cluster than this one.
func otherCluster(cluster string, m Meta) bool {
	return cluster != "" && m.ClusterID != "" && m.ClusterID != cluster
}

func orUnknown(version string) string {
	if version == "" {
		return "unknown"
	}
	return version
}

// checkConflict compares this node with another. It returns errSelf for the same process, and an error for a
// duplicate server ID or name.
func checkConflict(own, other Meta, at string) error {
	switch {
	case other.ServerID == own.ServerID && other.Boot == own.Boot:
		return errSelf
	case other.ServerID == own.ServerID:
		return fault(ErrIdentityInUse, "Another process with the identity of this node (server id %s) runs at %s: its data directory was copied. Stop one of the two and give it an empty data directory.",
			own.ServerID, at)
	case other.Name == own.Name:
		return fault(ErrNameInUse, "The name %q is in use by the node at %s, which is alive. Give this node another name, or stop that one.", own.Name, at)
	}
	return nil
}

// confirmRival greets a reported rival and returns an error if the node at its address conflicts with this one.
// A rival that does not respond is no conflict, because it may have just died or been stopped.
func (g *Gossip) confirmRival(own Meta, r rival) error {
	if r.address == "" || checkConflict(own, r.meta, "") == nil {
		return nil
	}
	reply, err := g.greet(target{address: r.address})
	if err != nil {
		return nil
	}
	if err := checkConflict(own, reply.self, r.address); err != nil && !errors.Is(err, errSelf) {
		return err
	}
	return nil
}

// greet sends a greeting and reads the response.
func (g *Gossip) greet(t target) (greeting, error) {
	conn, err := g.dial(t.address)
	if errors.Is(err, ErrStopped) {
		return greeting{}, err
	}
	if err != nil {
		return greeting{}, unreachable(t, err, g.cfg.DialTimeout)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(g.cfg.DialTimeout))
	own, _ := g.table.own()
	raw, err := greeting{label: g.cfg.Label, time: g.cfg.Clock(), self: own}.append(g.keys.GetPrimaryKey())
	if err != nil {
		return greeting{}, err
	}
	if _, err = conn.Write(raw); err == nil {
		var reply greeting
		if reply, err = readGreeting(conn); err == nil {
			if err = g.checkResponse(t, &reply); err == nil {
				err = g.checkPeer(t.address)
			}
			return reply, err
		}
	}
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		return greeting{}, fault(ErrNoResponse, "The listener at %s did not respond within %v. Check that it is the gossip port of a healthy node.", t, g.cfg.DialTimeout)
	}
	if errors.Is(err, errGreeting) {
		return greeting{}, notGossip(t)
	}
	// A node that is starting, stopping or overloaded also closes connections, and so does a proxy in front of it.
	return greeting{}, fault(errors.Join(ErrNoResponse, ErrNotGossip),
		"%s closed the connection: its node is not ready, or it is not a kvcluster gossip port. %s", t, useGossipPort)
}

func (g *Gossip) checkPeer(address string) error {
	if g.cfg.CheckPeer == nil {
		return nil
	}
	at, err := netip.ParseAddrPort(address)
	if err == nil {
		err = g.cfg.CheckPeer(at)
	}
	if err != nil {
		return fault(ErrWrongKey, "The node at %s is refused: %v.", address, err)
	}
	return nil
}

const useGossipPort = "Use the node's --gossip port (default 7946), not its HTTP, link or Raft port."

func notGossip(t target) error {
	return fault(ErrNotGossip, "%s is not a kvcluster gossip port. %s", t, useGossipPort)
}

func unreachable(t target, err error, waited time.Duration) error {
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		return fault(ErrNoResponse, "%s does not answer within %v. Check the address and the firewall.", t, waited)
	}
	return fault(ErrNoResponse, "Cannot connect to %s (%v). Check that the node is running and that this is its gossip port.", t, reason(err))
}

// checkResponse decodes the body of a response, or converts a refusal into an error.
func (g *Gossip) checkResponse(t target, reply *greeting) error {
	if reply.version != greetingVersion || reply.verdict == otherVersion {
		return fault(ErrOtherProtocol, "The node at %s speaks version %d of the gossip, and this node %d. Run the same release on all nodes.", t, reply.version, greetingVersion)
	}
	if !reply.isResponse {
		return notGossip(t)
	}
	v := reply.verdict
	if v == welcome && reply.label != g.cfg.Label {
		v = otherLabel
	}
	if v == welcome {
		// The peer could decrypt the greeting, but may have replied with a newer key that this node lacks.
		if v = g.open(reply); v != welcome && v != wrongKey {
			v = malformed
		}
	}
	switch v {
	case welcome:
		return nil
	case otherLabel:
		return fault(ErrOtherLabel, "The node at %s has the cluster label %q, but this node has %q. Use the same --cluster, or another address.", t, reply.label, g.cfg.Label)
	case needsKey:
		return fault(ErrWrongKey, "The gossip at %s is encrypted, and this node has no key. Copy the key of the cluster, and set --key-file.", t)
	case hasNoKey:
		return fault(ErrWrongKey, "This node encrypts its gossip, and the node at %s has no key. To add a key, stop all nodes, and start them with the same --key-file.", t)
	case wrongKey:
		return fault(ErrWrongKey, "The node at %s has another gossip key than this node. Use the same key on all nodes.", t)
	}
	return fault(ErrOtherProtocol, "The gossip handshake with %s failed. Run the same release on all nodes.", t)
}

// dial opens a stream without memberlist's label.
func (g *Gossip) dial(address string) (net.Conn, error) {
	if _, err := g.running(); err != nil {
		return nil, err
	}
	g.mu.Lock()
	wire := g.mu.wire
	g.mu.Unlock()
	return wire.DialAddressTimeout(memberlist.Address{Addr: address}, g.cfg.DialTimeout)
}
