package gossip

import (
	"errors"
	"fmt"
)

// Errors that Join and Start wrap. The message of a returned error states the problem and the remedy in one or
// two sentences.
var (
	// ErrUnresolved means that an address is invalid or its host name does not resolve.
	ErrUnresolved = errors.New("host name not resolved")
	// ErrNoResponse means that no other node responds at the addresses.
	ErrNoResponse = errors.New("no node responded")
	// ErrNotGossip means that the listener at the address is not a kvcluster gossip port. If the listener
	// only closed the connection, the error is also ErrNoResponse, because a later attempt may succeed.
	ErrNotGossip = errors.New("not a gossip port")
	// ErrOtherLabel means that the peer has another cluster label.
	ErrOtherLabel = errors.New("other cluster label")
	// ErrWrongKey means that the peer has another encryption key, or that only one side has a key.
	ErrWrongKey = errors.New("wrong encryption key")
	// ErrOtherCluster means that the peer belongs to another cluster.
	ErrOtherCluster = errors.New("other cluster")
	// ErrOtherProtocol means that the nodes have no protocol version in common.
	ErrOtherProtocol = errors.New("other protocol version")
	// ErrOtherNetwork means that a new node and its peer differ in address family, or that only one is on loopback.
	ErrOtherNetwork = errors.New("other network")
	// ErrNameInUse means that a live node has this node's name.
	ErrNameInUse = errors.New("name in use")
	// ErrIdentityInUse means that another process runs with this node's server ID.
	ErrIdentityInUse = errors.New("server id in use")
	// ErrClock means that the clocks differ by more than Config.MaxSkew.
	ErrClock = errors.New("clock off")
	// ErrBind means that the address cannot be bound or advertised.
	ErrBind = errors.New("address not usable")
	// ErrTooLong means that the node's Meta exceeds its size limit.
	ErrTooLong = errors.New("names too long")
	// ErrStopped means that the Gossip is closed or has not been started.
	ErrStopped = errors.New("gossip not running")
)

// operatorError has a self-contained message for an operator, and wraps one of the errors above.
type operatorError struct {
	kind error
	text string
}

func (t *operatorError) Error() string { return t.text }
func (t *operatorError) Unwrap() error { return t.kind }

func fault(kind error, format string, args ...any) error {
	return &operatorError{kind: kind, text: fmt.Sprintf(format, args...)}
}
