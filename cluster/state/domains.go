package state

import (
	"cmp"
	"net"
	"strings"
)

// Machines returns, by member name, the machine that placement assumes, or nil if all members share one.
// Addresses stand in for machines that are unknown, or that are all the same, as on cloned virtual machines.
func (v *View) Machines() map[string]string {
	for _, machineOf := range []func(Member) string{func(m Member) string { return cmp.Or(CanonicalMachine(m.Machine), m.host()) }, Member.host} {
		out, differ := make(map[string]string, len(v.Members)), false
		for _, m := range v.Members {
			out[m.Name] = machineOf(m)
			differ = differ || out[m.Name] != out[v.Members[0].Name]
		}
		if differ {
			return out
		}
	}
	return nil
}

// CanonicalMachine ignores case, as host names do, and surrounding space. Nodes before 0.8 announce a name as it was given.
func CanonicalMachine(name string) string {
	return strings.ToLower(strings.TrimSpace(strings.ToValidUTF8(name, "?")))
}

func (m Member) host() string {
	host, _, _ := net.SplitHostPort(m.Raft) // "" if there is none
	return host
}

// Zones returns, by member name, the zone that placement assumes. Names are compared like those of machines, and
// each zone gets the lowest of its spellings.
func (v *View) Zones() map[string]string {
	spellings := map[string]string{} // by canonical name
	for _, m := range v.Members {
		zone := CanonicalMachine(m.Zone)
		given := strings.TrimSpace(strings.ToValidUTF8(m.Zone, "?"))
		if lowest, ok := spellings[zone]; !ok || given < lowest {
			spellings[zone] = given
		}
	}
	out := make(map[string]string, len(v.Members))
	for _, m := range v.Members {
		out[m.Name] = spellings[CanonicalMachine(m.Zone)]
	}
	return out
}
