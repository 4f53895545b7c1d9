package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// machine is an in-memory fake of a machine's network. Each field is a list with spaces.
type machine struct {
	own       string // addresses; the last of each family is the source of its routes
	names     string // name=address,address
	listening string // addresses whose gossip port is open
}

func parseIPs(list string) (ips []netip.Addr) {
	for _, text := range strings.Fields(strings.ReplaceAll(list, ",", " ")) {
		ips = append(ips, netip.MustParseAddr(text))
	}
	return ips
}

func (m machine) network() hostNetwork {
	return hostNetwork{
		lookup: func(_ context.Context, host string) ([]netip.Addr, error) {
			for _, entry := range strings.Fields(m.names + " localhost=::1,127.0.0.1") {
				if ips, found := strings.CutPrefix(entry, host+"="); found {
					return parseIPs(ips), nil
				}
			}
			return nil, errors.New("no such host")
		},
		addresses: func() []netip.Addr { return parseIPs("127.0.0.1 ::1 " + m.own) },
		source: func(to netip.AddrPort) (netip.Addr, error) {
			sources := parseIPs(m.own)
			if to.Addr().IsLoopback() {
				sources = parseIPs("127.0.0.1 ::1")
			}
			for _, ip := range slices.Backward(sources) {
				if ip.Is4() == to.Addr().Is4() {
					return ip, nil
				}
			}
			return netip.Addr{}, errors.New("network is unreachable")
		},
		accepts: func(_ context.Context, at netip.AddrPort) bool {
			return slices.Contains(parseIPs(m.listening), at.Addr())
		},
	}
}

// configOf parses "serve|join SEEDS [FLAG=VALUE...]". SEEDS is "-" for none.
func configOf(t *testing.T, line string) *ClusterConfig {
	words := strings.Fields(line)
	cfg := &ClusterConfig{Data: t.TempDir(), Insecure: true}
	if words[1] != "-" {
		cfg.InitialMembers = words[0] == "serve"
		for seed := range strings.SplitSeq(words[1], ",") {
			cfg.Seeds = append(cfg.Seeds, net.JoinHostPort(seed, DefaultGossipPort))
		}
	}
	for _, word := range words[2:] {
		flag, value, _ := strings.Cut(word, "=")
		*map[string]*string{"host": &cfg.Host, "advertise": &cfg.Advertise, "gossip": &cfg.Gossip}[flag] = value
	}
	return cfg
}

// resolveOnce returns the plan, and its gossip hosts as "bound reached announced" or the error.
func resolveOnce(t *testing.T, cfg *ClusterConfig, member bool, m machine) (*addressPlan, string) {
	plan, err := newAddressPlan(cfg, member, m.network())
	if err == nil {
		err = plan.resolve(t.Context())
	}
	if err != nil {
		return nil, err.Error()
	}
	announced, _, _ := net.SplitHostPort(plan.gossip.announced())
	return plan, strings.Join(slices.Compact([]string{plan.gossip.bind.String(), plan.gossip.public.String(), announced}), " ")
}

const (
	dualStack   = "10.0.0.1 fd00::1"
	dualOthers  = " n2=fd00::2,10.0.0.2 n3=fd00::3,10.0.0.3"
	dualNames   = "n1=fd00::1,10.0.0.1" + dualOthers
	debianNames = "n1=127.0.1.1" + dualOthers
)

func TestAddressesOfANewNode(t *testing.T) {
	const all = "serve n1,n2,n3"
	for _, c := range []struct {
		line    string
		machine machine
		want    string // as resolveOnce returns it, or "!" and a part of the error
	}{
		{"serve -", machine{own: dualStack}, "127.0.0.1"},
		{"serve - advertise=127.0.0.2", machine{}, "0.0.0.0 127.0.0.2"},
		{"serve - advertise=127.0.0.2 host=127.0.0.3", machine{}, "127.0.0.3 127.0.0.2"},
		{"serve - advertise=[::1]", machine{}, ":: ::1"},
		{"serve - advertise=localhost", machine{own: dualStack}, "0.0.0.0 127.0.0.1"},
		{"serve - host=n1", machine{own: dualStack, names: debianNames}, "10.0.0.1"},
		{"serve - host=n1", machine{own: "172.17.0.1 10.0.0.1", names: debianNames}, "!n1 (127.0.1.1 here)"},
		{"serve - host=0.0.0.0", machine{own: "fe80::1 fd00::1"}, "0.0.0.0 fd00::1"},
		{"serve gone host=10.1.2.3", machine{}, "10.1.2.3"},

		// Names that do not resolve
		{"serve gone", machine{}, `!cannot resolve "gone"`},
		{"join gone", machine{}, `!cannot resolve "gone"`},
		{"join gone,127.0.0.1", machine{}, "127.0.0.1"},
		{"serve 127.0.0.1,gone", machine{}, `!cannot resolve "gone"`},
		{"serve 127.0.0.1,10.0.0.2,gone", machine{own: dualStack}, "10.0.0.1"},
		{"serve n1,n2,gone", machine{own: dualStack, names: dualNames}, `!cannot resolve "gone"`},
		{"serve n1,n2,gone", machine{own: dualStack, names: dualNames, listening: "10.0.0.2"}, "10.0.0.1"},
		{all + " advertise=gone", machine{own: dualStack, names: dualNames}, `!--advertise: cannot resolve "gone"`},

		// Address families
		{all, machine{own: dualStack, names: dualNames}, "10.0.0.1"},
		{all + " host=n1", machine{own: dualStack, names: dualNames}, "10.0.0.1 n1"},
		{all, machine{own: dualStack, names: dualNames, listening: "fd00::3"}, "fd00::1"},
		{all + " advertise=n1", machine{own: dualStack, names: dualNames, listening: "fd00::3"}, ":: fd00::1"},
		{all + " advertise=fd00::9 host=n1", machine{own: dualStack, names: dualNames}, "fd00::1 fd00::9"},
		{all, machine{own: dualStack, names: "n3=fd00::3 " + dualNames}, "fd00::1"},
		{all, machine{own: dualStack, names: "n3=fd00::3 " + dualNames, listening: "10.0.0.2 fd00::2"}, "fd00::1"},
		{all, machine{own: dualStack, names: "n2=10.0.0.2 n3=fd00::3 " + dualNames}, "!no address family in common"},
		{all, machine{own: "fd00::1", names: debianNames}, "!no route to the seed 10.0.0.2:7946"},
		{all, machine{own: "fd00::1", names: debianNames, listening: "fd00::2"}, "fd00::1"},
		{"join n2", machine{own: dualStack, names: dualNames}, "!no seed accepts connections"},
		{"join n2", machine{own: dualStack, names: dualNames, listening: "fd00::2"}, "fd00::1"},
		{"join localhost", machine{own: dualStack}, "127.0.0.1"},
		{"join localhost", machine{own: dualStack, listening: "::1"}, "::1"},

		// Loopback
		{all, machine{own: dualStack, names: debianNames}, "10.0.0.1"},
		{all + " host=n1", machine{own: dualStack, names: debianNames}, "10.0.0.1"},
		{all + " gossip=n1:1", machine{own: dualStack, names: debianNames}, "10.0.0.1"},
		{all + " gossip=:1", machine{own: dualStack, names: debianNames}, "0.0.0.0 10.0.0.1"},
		{all + " advertise=n1", machine{own: dualStack, names: debianNames}, "0.0.0.0 10.0.0.1"},
		{all + " advertise=127.0.1.1", machine{own: dualStack, names: debianNames}, "!the loopback address 127.0.1.1"},
		{all + " host=localhost", machine{own: dualStack, names: debianNames}, "!the loopback address 127.0.0.1"},
		{all + " host=127.0.0.1 advertise=10.9.9.9", machine{own: dualStack, names: debianNames}, "127.0.0.1 10.9.9.9"},
		{"serve n1,n1", machine{own: dualStack, names: debianNames}, "127.0.1.1"},
		{"serve n1,n2 host=n2", machine{own: dualStack, names: "n1=127.0.0.1 n2=127.0.0.2"}, "127.0.0.2 n2"},
		{"join n1", machine{own: dualStack, names: debianNames, listening: "127.0.1.1"}, "127.0.0.1"},
		{"join n1", machine{own: dualStack, names: debianNames, listening: "10.0.0.1"}, "10.0.0.1"},

		// Link-local addresses, and several interfaces
		{all + " advertise=n1", machine{own: dualStack, names: "n1=fe80::1,169.254.0.1,10.0.0.1" + dualOthers}, "0.0.0.0 10.0.0.1"},
		{all + " advertise=n1", machine{own: dualStack, names: "n1=fe80::1" + dualOthers}, "!link-local"},
		{all + " host=fe80::1%eth0", machine{own: dualStack, names: dualNames}, "!link-local"},
		{"serve fd00::2", machine{own: "fe80::1"}, "!only the link-local address fe80::1"},
		{"serve 10.0.0.2", machine{own: "169.254.0.1"}, "!only the link-local address 169.254.0.1"},
		{"serve 169.254.0.2", machine{own: "169.254.0.1"}, "169.254.0.1"},
		{all, machine{own: "10.0.0.1 10.0.0.9", names: dualNames}, "10.0.0.1"},
		{all + " host=n1", machine{own: "10.0.0.0 10.0.0.1", names: "n1=10.0.0.0,10.0.0.1" + dualOthers}, "10.0.0.1 n1"},
		{"serve all advertise=all", machine{own: "10.0.0.2", names: "all=10.0.0.1,10.0.0.2,10.0.0.3"}, "0.0.0.0 10.0.0.2"},
	} {
		cfg := configOf(t, c.line)
		plan, got := resolveOnce(t, cfg, false, c.machine)
		if cause, fails := strings.CutPrefix(c.want, "!"); got != c.want && (!fails || !strings.Contains(got, cause)) {
			t.Errorf("%s on %+v: %s, want %s", c.line, c.machine, got, c.want)
		}
		if plan == nil {
			continue
		}

		// A restart needs no seed to run.
		if err := plan.toSave().save(cfg.Data); err != nil {
			t.Fatal(err)
		}
		c.machine.listening = ""
		if _, again := resolveOnce(t, cfg, true, c.machine); again != got {
			t.Errorf("%s on %+v: %s after a restart, and %s before", c.line, c.machine, again, got)
		}

		cfg.Insecure = false
		_, err := planAddresses(t.Context(), cfg, true, c.machine.network(), func(why string) { t.Fatalf("%s waits for %s", c.line, why) })
		if private := plan.gossip.bind.IsLoopback() && plan.gossip.public.IsLoopback(); errors.Is(err, ErrNeedsKey) == private {
			t.Errorf("%s at %s, without a key: %v", c.line, got, err)
		}
	}
}

// Release 1.1 saved only the bound hosts. A seed that listens in the other family must not move its members.
func TestAddressesOfAMemberOfRelease11(t *testing.T) {
	for _, c := range []struct{ line, names, saved, want string }{
		{"serve n1,n2,n3", dualNames, "fd00::1", "fd00::1"},
		{"serve n1,n2,n3", "", "10.0.0.1", "10.0.0.1"},
		{"serve n1,n2,n3 host=n1", dualNames, "n1", "10.0.0.1 n1"},
		{"serve n1,n2,n3", dualNames, "n1", "10.0.0.1 n1"},
		{"serve n1,n2,n3 advertise=n1", dualNames, "0.0.0.0", "0.0.0.0 10.0.0.1"},
		{"serve n1,n2,n3 advertise=nat host=fd00::1", "nat=10.9.9.9,fd00::9", "fd00::1", "fd00::1 10.9.9.9"},
		{"serve - host=n1", debianNames, "n1", "127.0.1.1 n1"},
		{"serve - advertise=n1", debianNames, "0.0.0.0", "0.0.0.0 127.0.1.1"},
		{"join n2", debianNames, "127.0.0.1", "127.0.0.1"},
		{"serve n1,n2,n3 advertise=n1", "n1=127.0.1.1 n2=10.0.0.2 n3=10.0.0.3", "0.0.0.0", "0.0.0.0 10.0.0.1"}, // no seed ever reached it
	} {
		cfg := configOf(t, c.line)
		saved := fmt.Sprintf(`{"gossip":%[1]q,"raft":%[1]q,"link":%[1]q}`, net.JoinHostPort(c.saved, "1"))
		if err := os.WriteFile(filepath.Join(cfg.Data, addressesFile), []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, got := resolveOnce(t, cfg, true, machine{dualStack, c.names, "fd00::2"}); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestNamesAreWaitedFor(t *testing.T) {
	for _, c := range []struct {
		line    string
		delay   time.Duration
		givesUp bool
	}{
		{"serve n1,n2", time.Hour, false},
		{"serve n1,n2 advertise=n1", time.Hour, false},
		{"serve - host=n1", time.Hour, false},
		{"join n2 host=10.0.0.1", 8 * time.Second, false},
		{"join n2", time.Hour, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			network := machine{own: dualStack, names: dualNames}.network()
			lookup := network.lookup
			network.lookup = func(ctx context.Context, host string) ([]netip.Addr, error) {
				if time.Since(began) < c.delay {
					return nil, errors.New("no such host")
				}
				return lookup(ctx, host)
			}
			var reported string
			_, err := planAddresses(t.Context(), configOf(t, c.line), false, network, func(why string) { reported = why })
			want := c.delay
			if c.givesUp {
				want = joinTimeout
			}
			if message := cmp.Or(err, errors.New(reported)).Error(); (err != nil) != c.givesUp || !strings.Contains(message, `cannot resolve "n`) {
				t.Errorf("%s: error %v, reported %q", c.line, err, reported)
			}
			if waited := time.Since(began); waited != want {
				t.Errorf("%s has waited for %v, want %v", c.line, waited, want)
			}
		})
	}
}

func TestGossipFindsSeedsByTheSameRule(t *testing.T) {
	m := machine{own: "172.17.0.1 10.0.0.1", names: "n1=127.0.1.1 self=172.17.0.1,10.0.0.1,fe80::1 n2=fe80::2,fd00::2,10.0.0.2 alias=172.17.0.1 all=10.0.0.1,10.0.0.2"}
	plan, _ := resolveOnce(t, configOf(t, "serve n1,n2"), false, m)
	for host, want := range map[string]string{
		"n1": "10.0.0.1", "self": "10.0.0.1", "n2": "10.0.0.2 fd00::2", "alias": "172.17.0.1", "all": "10.0.0.1 10.0.0.2", "localhost": "127.0.0.1 ::1",
	} {
		if got, err := plan.resolveSeed(t.Context(), host); err != nil || !slices.Equal(got, parseIPs(want)) {
			t.Errorf("%s: %v, %v; want %s", host, got, err, want)
		}
	}
}

func TestOneNameForSeveralNodesOnThisMachineCanBeJoined(t *testing.T) {
	m := machine{own: "10.0.0.1 10.0.0.2", names: "all=10.0.0.1,10.0.0.2"}
	for _, line := range []string{"join all host=10.0.0.2", "serve all host=10.0.0.2"} {
		plan, _ := resolveOnce(t, configOf(t, line), false, m)
		if got, err := plan.resolveSeed(t.Context(), "all"); err != nil || !slices.Equal(got, parseIPs(m.own)) {
			t.Errorf("%s: got %v, %v; want %s", line, got, err, m.own)
		}
	}
}

func TestHTTPAddressOfAName(t *testing.T) {
	for _, c := range []struct {
		line, names string
		member      bool // of release 1.1
		want        string
	}{
		{"serve n1,n2,n3", debianNames, false, "10.0.0.1:8090"},
		{"serve n1,n2,n3 advertise=n1", debianNames, false, "10.0.0.1:8090"},
		{"serve n1,n2,n3 host=n1 advertise=10.9.9.9", debianNames, false, "10.0.0.1:8090"},
		{"serve n1,n2,n3 host=fd00::1", dualNames, false, "[fd00::1]:8090"},
		{"serve n2,n3", "n1=10.1.1.1" + dualOthers, false, "n1:8090"},
		{"serve -", debianNames, false, "n1:8090"}, // a node on loopback needs no key
		{"serve n1,n2,n3 host=10.0.0.1", debianNames, true, "n1:8090"},
	} {
		cfg := configOf(t, c.line)
		for _, member := range []bool{c.member, true} { // the second start is a restart
			plan, _ := resolveOnce(t, cfg, member, machine{own: dualStack, names: c.names})
			got, err := httpAddress(t.Context(), "n1:8090", func() (*addressPlan, error) { return plan, nil }, nil)
			if err := errors.Join(err, plan.toSave().save(cfg.Data)); err != nil || got != c.want {
				t.Errorf("%+v, as a member %v: %s, %v", c, member, got, err)
			}
		}
	}
}
