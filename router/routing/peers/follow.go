package peers

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const (
	// retryInterval separates two lookups of a name, and two connections to an address.
	retryInterval = time.Second
	warnInterval  = time.Minute
	// These limits apply to one peer's stream. maxWork keeps the sum over maxPeers within 32 bits.
	maxLine  = 4 << 10
	maxRanks = 1 << 16
	maxWork  = 1 << 24
	maxClaim = 1 << 10 * policy.ClaimUnit // a whole rank at the least weight
)

// errKnown means that an address leads to this router itself, or to a router that is already followed.
var errKnown = errors.New("known replica")

// Address is a peer, or a DNS name with the addresses of several.
type Address struct {
	Host string
	Port uint16
}

// ParseAddresses parses a comma-separated list of host:port. It may be empty.
func ParseAddresses(list string) (addresses []Address, err error) {
	for text := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || r == ' ' }) {
		host, port, _ := net.SplitHostPort(text) // both are empty after an error
		number, err := strconv.ParseUint(port, 10, 16)
		validHost := host != "" && !strings.Contains(host, "/")
		if err != nil || number == 0 || !validHost {
			return nil, fmt.Errorf("invalid address %q: expected host:port", text)
		}
		addresses = append(addresses, Address{host, uint16(number)})
	}
	if len(addresses) > maxPeers {
		return nil, fmt.Errorf("%d addresses; the limit is %d", len(addresses), maxPeers)
	}
	return addresses, nil
}

// Follow reads the streams of the routers at the addresses, and counts their work, until ctx ends. The addresses
// may include this router. A stream stays open after its DNS record is gone, because a draining router still has
// work.
func (s *Set) Follow(ctx context.Context, addresses []Address) {
	transport := &http.Transport{DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: maxLine}
	var running sync.WaitGroup
	defer running.Wait()
	var open sync.Map // of netip.AddrPort
	slots := make(chan struct{}, maxPeers)
	for _, address := range addresses {
		warn := s.warner(ctx)
		connect := func(at netip.AddrPort) {
			defer open.Delete(at)
			select {
			case slots <- struct{}{}:
				warn(at.String(), s.follow(ctx, transport, at))
				<-slots
			default:
				warn(at.String(), fmt.Errorf("more than %d peers", maxPeers))
			}
		}
		running.Go(func() {
			for retry := time.Tick(retryInterval); ctx.Err() == nil; {
				ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", address.Host)
				warn(address.Host, err)
				if err == nil {
					s.mu.Lock()
					s.resolved[address] = ips
					s.mu.Unlock()
				}
				for _, ip := range ips {
					at := netip.AddrPortFrom(ip.Unmap(), address.Port)
					if _, busy := open.LoadOrStore(at, nil); !busy {
						running.Go(func() { connect(at) })
					}
				}
				select {
				case <-ctx.Done():
				case <-retry:
				}
			}
		})
	}
}

// warner returns a function that logs a failure at most once per warnInterval.
func (s *Set) warner(ctx context.Context) func(peer string, err error) {
	var mu sync.Mutex
	var last time.Time
	return func(peer string, err error) {
		mu.Lock()
		defer mu.Unlock()
		failed := err != nil && !errors.Is(err, errKnown) && ctx.Err() == nil
		if failed && time.Since(last) > warnInterval {
			last = time.Now()
			s.log.Warn("cannot follow a peer; routing without its load; --load-peers must name the --metrics-listen address of each proxy or picker",
				"peer", peer, "error", err)
		}
	}
}

// follow reads one stream to its end.
func (s *Set) follow(ctx context.Context, transport http.RoundTripper, at netip.AddrPort) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(silenceTimeout, func() { cancel(fmt.Errorf("silent for %v", silenceTimeout)) })
	defer silence.Stop()
	req := &http.Request{URL: &url.URL{Scheme: "http", Host: at.String(), Path: Path}, Header: http.Header{proofHeader: {s.proof()}}}
	res, err := transport.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusForbidden {
		return errors.New("it has another token than this router, and its --load-peers does not list the address that this one connects from")
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: HTTP %d", Path, res.StatusCode)
	}
	return s.read(res.Body, func() { silence.Reset(silenceTimeout) })
}

// read counts a stream's work until the stream ends, and calls alive after each line.
func (s *Set) read(stream io.Reader, alive func()) error {
	lines := bufio.NewScanner(stream)
	lines.Buffer(nil, maxLine)
	next := func(into any) error {
		if !lines.Scan() {
			return cmp.Or(lines.Err(), io.EOF)
		}
		alive()
		return json.Unmarshal(lines.Bytes(), into)
	}
	var peer hello
	if err := next(&peer); err != nil {
		return err
	}
	if err := s.join(peer); err != nil {
		return err
	}
	counted := map[Rank]policy.Work{}
	defer s.leave(peer, counted)
	for {
		var u struct {
			update
			news
		}
		if err := next(&u); err != nil {
			return err
		}
		if u.Turn != nil {
			s.OnTurn(*u.Turn)
			continue
		}
		if u.Adapter != nil {
			s.OnAdapter(*u.Adapter)
			continue
		}
		if min(u.Requests, u.Tokens, u.Queued, u.Context, u.Further, u.Sent) < 0 || u.Claim < 0 || len(counted) > maxRanks {
			return fmt.Errorf("negative work, or more than %d busy ranks", maxRanks)
		}
		s.mu.Lock()
		s.replaceLocked(counted, u.Rank, policy.Work{
			Requests: min(u.Requests, maxWork),
			Tokens:   min(u.Tokens, maxWork),
			Queued:   min(u.Queued, maxWork),
			Context:  min(u.Context, maxWork),
			Further:  min(u.Further, u.Requests, maxWork),
			Claim:    min(u.Claim, maxClaim),
			Sent:     min(u.Sent, maxWork),
		})
		s.mu.Unlock()
	}
}

func (s *Set) join(peer hello) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case peer.Replica == "" || peer.Group != s.self.Group:
		return fmt.Errorf("not a proxy or picker of routing group %q", s.self.Group)
	case peer == s.self || s.followed[peer.Replica]:
		return errKnown
	}
	s.followed[peer.Replica] = true
	if !peer.Queues {
		s.queueless++
	}
	return nil
}

func (s *Set) leave(peer hello, counted map[Rank]policy.Work) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.followed, peer.Replica)
	if !peer.Queues {
		s.queueless--
	}
	for rank := range counted {
		s.replaceLocked(counted, rank, policy.Work{})
	}
}

// replaceLocked sets one peer's work on a rank, both in counted, which holds that peer's work, and in the sum over
// all peers.
func (s *Set) replaceLocked(counted map[Rank]policy.Work, rank Rank, work policy.Work) {
	store(s.others, rank, s.others[rank].Minus(counted[rank]).Plus(work))
	s.busy -= min(len(counted), 1)
	store(counted, rank, work)
	s.busy += min(len(counted), 1)
	s.changed[rank] = struct{}{}
}
