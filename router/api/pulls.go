package api

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
)

// DefaultPullPort is the port of vLLM's p2p tier, unless its settings give another.
const DefaultPullPort = 5710

// pullAddressForm excludes a bare number, which is more likely a port than a host.
var pullAddressForm = regexp.MustCompile(`^([\w.-]*[A-Za-z.][\w.-]*|\[[[:xdigit:]:.]+\])?(:\d+)?$`)

// ParsePullAddress splits a Registration.PullAddress. An omitted host is "", and an omitted port is 0.
func ParsePullAddress(text string) (host string, port uint16, err error) {
	u, err := url.Parse("//" + text)
	if err != nil || u.Host != text || !pullAddressForm.MatchString(text) {
		return "", 0, fmt.Errorf("invalid pull address %.200q: expected host:port, host or :port, as in the engine's p2p tier", text)
	}
	if ip, _ := netip.ParseAddr(u.Hostname()); ip.IsUnspecified() {
		return "", 0, fmt.Errorf("invalid pull address %.200q: peers connect to it, so give the engine's p2p tier a host that they can reach", text)
	}
	if u.Port() == "" {
		return u.Hostname(), 0, nil
	}
	n, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("invalid pull address %.200q: expected a port from 1 to 65535", text)
	}
	return u.Hostname(), uint16(n), nil
}

// PullEndpoint returns what a request must name to pull from a rank with this registration. The host defaults to that
// of the serving URL, and the port to DefaultPullPort. vLLM adds the rank to the port. ok is false if there is no host,
// or no such port.
func (r Registration) PullEndpoint(rank uint32) (host string, port uint16, ok bool) {
	host, port, err := ParsePullAddress(r.PullAddress)
	if err != nil {
		return "", 0, false
	}
	if serving, err := url.Parse(r.ServingURL); err == nil {
		host = cmp.Or(host, serving.Hostname())
	}
	ofRank := uint64(cmp.Or(port, DefaultPullPort)) + uint64(rank)
	if host == "" || ofRank > math.MaxUint16 {
		return "", 0, false
	}
	return host, uint16(ofRank), true
}

// HostPort is the address of one rank's p2p tier.
type HostPort struct {
	Host string
	Port uint16
}

// PullClaims finds the ranks that have a pull address to themselves. Two engines on one host share the default, and a
// request would then name its own engine, or one with other weights. T describes a rank. The zero value is empty.
type PullClaims[T any] struct {
	byAddress map[HostPort][]pullClaim[T]
}

type pullClaim[T any] struct {
	owner      T
	servingURL string
	rank       uint32
	registered bool // the address is not only the default
}

// Add records the address of a rank with this registration, if it has one.
func (c *PullClaims[T]) Add(r Registration, rank uint32, owner T) {
	host, port, ok := r.PullEndpoint(rank)
	if !ok {
		return
	}
	if c.byAddress == nil {
		c.byAddress = map[HostPort][]pullClaim[T]{}
	}
	address := HostPort{host, port}
	c.byAddress[address] = append(c.byAddress[address], pullClaim[T]{owner, r.ServingURL, rank, r.PullAddress != ""})
}

// Undisputed yields the ranks that keep their address, in no order. A registered address beats an assumed one, and a
// rank that is registered under several models does not dispute itself.
func (c *PullClaims[T]) Undisputed(yield func(HostPort, T) bool) {
	for address, claims := range c.byAddress {
		for _, claim := range claims {
			rival := func(other pullClaim[T]) bool {
				sameRank := other.servingURL == claim.servingURL && other.rank == claim.rank
				return !sameRank && (other.registered || !claim.registered)
			}
			if !slices.ContainsFunc(claims, rival) && !yield(address, claim.owner) {
				return
			}
		}
	}
}

// Source is a rank from which a vLLM can pull a prefix, if both have a p2p tier and the same weights and adapter files.
// The index checks none of that, nor the rank's health. Two revisions can have one ModelPath, and a pull between them
// gives wrong output without an error.
type Source struct {
	Instance string `json:"instance_id"`
	Rank     uint32 `json:"rank"`
	// Host and Port have the names that vLLM expects in kv_transfer_params.remote_kv_source.
	Host string `json:"remote_host"`
	Port uint16 `json:"remote_port"`
	// CPU and Disk are the leading tokens in each tier alone, as in Prefixes. The device cache cannot be pulled.
	CPU       uint64 `json:"cpu"`
	Disk      uint64 `json:"disk"`
	ModelPath string `json:"model_path,omitempty"`
	Draining  bool   `json:"draining,omitempty"`
}
