package e2e

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

// site describes the machines n1, n2 and so on.
type site struct {
	families []string // of each machine and its name: "4", "6" or "46"
	debian   bool     // a machine resolves its own name to 127.0.1.1, and the others' also to link-local addresses
}

var (
	ipv4Site  = site{families: []string{"4", "4", "4"}}
	dualSite  = site{families: []string{"46", "46", "46"}}
	ipv6Site  = site{families: []string{"6", "6", "6"}}
	mixedSite = site{families: []string{"46", "46", "6"}}
)

func (s site) onDebian() site { return site{s.families, true} }

// addressIn avoids unique local IPv6 addresses, because a resolver prefers only global ones to IPv4.
func addressIn(family rune, h rig.Host) string {
	if family == '4' {
		return h.IP()
	}
	return fmt.Sprintf("2001:db8::%d", h)
}

var threeHosts = []rig.Host{1, 2, 3}

// build gives the hosts their addresses, and empty hosts files.
func (m *machines) build(s site) {
	m.write("cluster.key", clusterKey)
	m.write("nsswitch.conf", "hosts: files\n")
	for i, families := range s.families {
		h := rig.Host(i + 1)
		script := "addr flush dev eth0 scope global\n"
		if strings.Contains(families, "4") {
			script += fmt.Sprintf("addr add %s/24 dev eth0\n", h.IP())
		}
		if strings.Contains(families, "6") {
			script += fmt.Sprintf("addr add %s/64 dev eth0 nodad\n", addressIn('6', h))
		}
		cmd := h.Command("ip", "-batch", "-")
		cmd.Stdin = strings.NewReader(script)
		if output, err := cmd.CombinedOutput(); err != nil {
			m.Fatalf("%s: %v: %s", script, err, output)
		}
		m.write(fmt.Sprint("hosts", h), "")
	}
}

// publishNames fills the hosts files. The name "all" has every machine's addresses.
func (m *machines) publishNames(s site) {
	for reader := range s.families {
		var file strings.Builder
		for i, families := range s.families {
			h := rig.Host(i + 1)
			name := fmt.Sprint("n", h)
			if s.debian && i == reader {
				fmt.Fprintln(&file, "127.0.1.1", name)
				name = ""
			}
			for _, family := range families {
				fmt.Fprintln(&file, addressIn(family, h), "all", name)
			}
			if s.debian {
				fmt.Fprintf(&file, "fe80::%d all %s\n", h, name)
			}
		}
		m.write(fmt.Sprint("hosts", reader+1), file.String())
	}
}

// startNamed starts a member that resolves names only from its host's file. NAME in the line is its own name.
func (m *machines) startNamed(bin string, h rig.Host, line string) *rig.Process {
	return m.startKeyless(bin, h, line+withKey)
}

func (m *machines) startKeyless(bin string, h rig.Host, line string) *rig.Process {
	wrapper, _ := filepath.Abs(fmt.Sprint("named", h)) // the directory exists
	m.write(wrapper, fmt.Sprintf("set -e\nmount -n --bind hosts%d /etc/hosts\nmount -n --bind nsswitch.conf /etc/nsswitch.conf\nexec \"$@\"\n", h))
	if !strings.Contains(line, "--listen") {
		line += " --listen 0.0.0.0:8090"
	}
	line += " --name NAME --machine NAME --data NAME --partitions 8 --drain-timeout 0 --drain-delay 0"
	line = strings.ReplaceAll(line, "NAME", fmt.Sprint("n", h))
	return m.startAs("unshare", h, fmt.Sprint("--mount sh ", wrapper, " ", bin, " ", line))
}

func (m *machines) startThree(bin, line string) (nodes []*rig.Process) {
	for _, h := range threeHosts {
		nodes = append(nodes, m.startNamed(bin, h, line))
	}
	return nodes
}

// awaitCluster waits for a whole cluster of three, and returns the addresses in its member list.
// All of them must lead to the machine's address in the family, from another machine.
func (m *machines) awaitCluster(family rune) (listed string) {
	m.Helper()
	key, _ := hex.DecodeString(clusterKey) // it is valid
	token := bearer(auth.Token(key, auth.Admin))
	var members []api.Member
	for _, h := range threeHosts {
		other, node := h%3+1, net.JoinHostPort(addressIn(family, h), "8090")
		m.awaitReply(other, "GET "+node+"/ready", "", token...)
		for _, text := range []string{`"alive":3`, `"changes":0`, `"unready_partitions":0`} {
			m.awaitReply(other, "GET "+node+"/status", text, token...)
		}
		if r := m.request(other, "GET "+node+"/status", token...); r.status != http.StatusOK || strings.Contains(r.body, "link_cut") {
			m.Errorf("n%d: %d %s", h, r.status, r.body)
		}
		if err := json.Unmarshal([]byte(m.request(other, "GET "+node+"/members", token...).body), &members); err != nil {
			m.Fatal(err)
		}
	}
	for i, member := range members {
		for _, address := range []string{strings.TrimPrefix(member.Address, "tcp://"), member.HTTP} {
			if host, _, _ := net.SplitHostPort(address); host != addressIn(family, rig.Host(i+1)) && host != member.Name {
				m.Errorf("%s is listed at %s", member.Name, address)
			}
		}
		listed += fmt.Sprintln(member.Name, member.Address, member.HTTP)
	}
	return listed
}

// awaitCause waits until a node says why it is not ready, in its log and over HTTP.
func (m *machines) awaitCause(h rig.Host, p *rig.Process, cause string) {
	m.Helper()
	m.awaitLog(p, cause)
	m.expect(m.request(h, "GET "+localNode+"/ready"), http.StatusServiceUnavailable, cause)
}

// expectExit fails unless a node exits with an error that has the text.
func (m *machines) expectExit(p *rig.Process, text string) {
	m.Helper()
	if err := p.Wait(time.Minute); err == nil || !strings.Contains(rig.LastLines(p.Log, 1), text) {
		m.Errorf("want an exit with %q, got %v", text, err)
	}
}

const bySeeds = "serve --seeds n1,n2,n3"

func (m *machines) formsCluster(s site, line string, family rune) {
	m.build(s)
	m.publishNames(s)
	m.startThree(m.Binary, line)
	m.awaitCluster(family)
}

func TestClusterOnOrdinaryNetworks(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, len(threeHosts), func(m *machines) {
		m.run("names have both families", func(m *machines) { m.formsCluster(dualSite, bySeeds, '4') })
		m.run("the own name is 127.0.1.1", func(m *machines) { m.formsCluster(ipv4Site.onDebian(), bySeeds+" --advertise NAME", '4') })
		m.run("names resolve late", func(m *machines) {
			m.build(ipv4Site)
			for i, p := range m.startThree(m.Binary, bySeeds+" --advertise NAME") {
				m.awaitCause(threeHosts[i], p, "cannot resolve")
			}
			m.publishNames(ipv4Site)
			m.awaitCluster('4')
		})
	})
}

func TestAddressMatrix(t *testing.T) {
	testtier.Long.Require(t)
	onMachines(t, len(threeHosts), func(m *machines) {
		for _, c := range []struct {
			site   site
			family rune
		}{{ipv4Site, '4'}, {dualSite, '4'}, {ipv6Site, '6'}, {mixedSite, '6'}} {
			for _, s := range []site{c.site, c.site.onDebian()} {
				for _, flags := range []string{"", " --advertise NAME", " --host NAME", " --host :: --listen NAME:8090"} {
					m.run(fmt.Sprint(s, flags), func(m *machines) { m.formsCluster(s, bySeeds+flags, c.family) })
				}
			}
		}
	})
}

func TestAddressesOfJoiningNodes(t *testing.T) {
	testtier.Long.Require(t)
	onMachines(t, len(threeHosts), func(m *machines) {
		for _, c := range []struct {
			first, others string
			family        rune
		}{
			{"serve --host NAME", "join n1", '4'},
			{"serve --advertise NAME", "join n1 --advertise NAME", '4'},
			{"serve --host 2001:db8::1", "join n1 --host NAME", '6'},
			{"serve --host 2001:db8::1", "join all", '6'},
			{"serve --host 2001:db8::1", "serve --seeds all", '6'},
		} {
			m.run(c.first+", "+c.others, func(m *machines) {
				m.build(dualSite)
				others := []*rig.Process{m.startNamed(m.Binary, 2, c.others), m.startNamed(m.Binary, 3, c.others)}
				for i, p := range others {
					m.awaitCause(threeHosts[i+1], p, "cannot resolve")
					m.terminate(p)
				}
				m.publishNames(dualSite.onDebian())
				m.startNamed(m.Binary, 1, c.first)
				m.awaitReply(1, "GET "+localNode+"/ready", "")
				m.startNamed(m.Binary, 2, c.others)
				m.startNamed(m.Binary, 3, c.others)
				m.awaitCluster(c.family)
			})
		}
	})
}

func TestUnusableAddressesAreNamed(t *testing.T) {
	testtier.Long.Require(t)
	onMachines(t, len(threeHosts), func(m *machines) {
		for _, c := range []struct {
			site        site
			line, cause string
		}{
			{ipv4Site, bySeeds + " --advertise 127.0.1.1", "the loopback address 127.0.1.1"},
			{ipv6Site, bySeeds + " --advertise fe80::1", "link-local"},
			{site{families: []string{"46", "4", "6"}}, bySeeds, "no address family in common"},
			{ipv4Site, "serve --seeds all", "List each node separately"},
		} {
			m.run(c.cause, func(m *machines) {
				m.build(c.site)
				m.publishNames(c.site)
				for i, p := range m.startThree(m.Binary, c.line) {
					m.awaitCause(threeHosts[i], p, c.cause)
				}
			})
		}
		m.run("flags of different families", func(m *machines) {
			m.build(dualSite)
			m.publishNames(dualSite)
			first := m.startNamed(m.Binary, 1, "serve --seeds n1,n2 --host 10.77.0.1")
			second := m.startNamed(m.Binary, 2, "serve --seeds n1,n2 --host 2001:db8::2")
			m.awaitCause(1, first, "the same address family")
			m.awaitCause(2, second, "the same address family")
		})
		m.run("a seed announces loopback", func(m *machines) {
			m.build(ipv4Site)
			m.publishNames(ipv4Site)
			m.startNamed(m.Binary, 1, "serve --advertise 127.0.1.1")
			m.awaitReply(1, "GET "+localNode+"/ready", "")
			m.expectExit(m.startNamed(m.Binary, 2, "join n1"), "cannot connect to a loopback address")
		})
		m.run("a seed of join never resolves", func(m *machines) {
			m.build(ipv4Site)
			m.expectExit(m.startNamed(m.Binary, 1, "join no-such-host.invalid"), "no-such-host.invalid")
		})
		m.run("late names do not pass the check of the key", func(m *machines) {
			m.build(ipv4Site)
			p := m.startKeyless(m.Binary, 1, bySeeds+" --host NAME --listen NAME:8090")
			m.awaitLog(p, "cannot resolve")
			m.publishNames(ipv4Site.onDebian())
			m.expectExit(p, "--key-file")
			if _, err := os.Stat("n1/addresses.json"); err == nil {
				m.Error("the node has taken its addresses")
			}
		})
	})
}

func TestUpgradeKeepsAddresses(t *testing.T) {
	testtier.Long.Require(t)
	onMachines(t, len(threeHosts), func(m *machines) {
		for _, c := range []struct {
			before site
			flags  string
			family rune
		}{
			{ipv6Site, "", '6'}, // a new node would choose IPv4 once the names have it
			{dualSite, " --host NAME", '4'},
			{dualSite, " --advertise NAME", '4'},
		} {
			m.run(fmt.Sprint(c.before, c.flags), func(m *machines) {
				m.build(dualSite)
				m.publishNames(c.before)
				nodes := m.startThree(m.previous(), bySeeds+c.flags)
				before := m.awaitCluster(c.family)
				m.publishNames(dualSite)
				for i, h := range threeHosts {
					m.terminate(nodes[i])
					m.startNamed(m.Binary, h, bySeeds+c.flags)
					if after := m.awaitCluster(c.family); after != before {
						m.Fatalf("after the upgrade of n%d:\n%sbefore:\n%s", h, after, before)
					}
				}
			})
		}
	})
}
