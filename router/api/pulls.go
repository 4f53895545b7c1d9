package api

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"net/url"
	"regexp"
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
