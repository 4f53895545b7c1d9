package netlab

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Rule drops packets as they arrive, so the sender sees no error.
type Rule struct {
	From    []Host
	To      Host
	Port    int // if not 0, only packets from or to this port
	NotPort int // if not 0, no packets from or to this port
	Percent int // if not 0, only this share of the packets, at random
}

// OneWay returns rules that apply the filter of like to packets from one set of hosts to another.
func OneWay(from, to []Host, like Rule) (rules []Rule) {
	for _, h := range to {
		like.From, like.To = from, h
		rules = append(rules, like)
	}
	return rules
}

// BothWays is OneWay in both directions.
func BothWays(a, b []Host, like Rule) []Rule {
	return append(OneWay(a, b, like), OneWay(b, a, like)...)
}

// statements renders the rule for nft.
func (r Rule) statements() string {
	var from []string
	for _, h := range r.From {
		from = append(from, h.IP())
	}
	match := fmt.Sprintf("ip saddr { %s } meta l4proto { tcp, udp }", strings.Join(from, ", "))
	if r.NotPort != 0 {
		match += fmt.Sprintf(" th sport != %[1]d th dport != %[1]d", r.NotPort)
	}
	drop := "counter drop"
	if r.Percent != 0 {
		drop = fmt.Sprintf("numgen random mod 100 < %d %s", r.Percent, drop)
	}
	if r.Port != 0 {
		return fmt.Sprintf("%[1]s th sport %[2]d %[3]s\n%[1]s th dport %[2]d %[3]s\n", match, r.Port, drop)
	}
	return match + " " + drop + "\n"
}

// Drop installs rules until Heal.
func (n *Network) Drop(rules []Rule) error {
	byHost := map[Host]string{}
	for _, r := range rules {
		byHost[r.To] += r.statements()
	}
	for _, h := range slices.Sorted(maps.Keys(byHost)) {
		script := "table ip chaos {\nchain input {\ntype filter hook input priority 0\n" + byHost[h] + "}\n}\n"
		if _, err := h.run(script, "nft", "-f", "-"); err != nil {
			return err
		}
		if !slices.Contains(n.filtered, h) {
			n.filtered = append(n.filtered, h)
		}
	}
	return nil
}

// Heal removes all rules and returns the number of packets that they dropped.
func (n *Network) Heal() (dropped int, err error) {
	for len(n.filtered) > 0 {
		h := n.filtered[0]
		listing, err := h.run("", "nft", "--json", "list", "table", "ip", "chaos")
		if err != nil {
			return dropped, err
		}
		if _, err := h.run("", "nft", "delete", "table", "ip", "chaos"); err != nil {
			return dropped, err
		}
		n.filtered = n.filtered[1:]
		packets, err := countedPackets(listing)
		if err != nil {
			return dropped, err
		}
		dropped += packets
	}
	return dropped, nil
}

// countedPackets sums the counters in the output of nft --json list.
func countedPackets(listing []byte) (packets int, err error) {
	var table struct {
		Nftables []struct {
			Rule struct {
				Expr []struct{ Counter struct{ Packets int } }
			}
		}
	}
	if err := json.Unmarshal(listing, &table); err != nil {
		return 0, fmt.Errorf("read nft counters: %w", err)
	}
	for _, item := range table.Nftables {
		for _, e := range item.Rule.Expr {
			packets += e.Counter.Packets
		}
	}
	return packets, nil
}
