package state

import (
	"cmp"
	"net"
)

// Machines returns, by member name, the machine that placement assumes, or nil if all members share one.
// Addresses stand in for machines that are unknown, or that are all the same, as on cloned virtual machines.
func (v *View) Machines() map[string]string {
	for _, machineOf := range []func(Member) string{func(m Member) string { return cmp.Or(m.Machine, m.host()) }, Member.host} {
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

func (m Member) host() string {
	host, _, _ := net.SplitHostPort(m.Raft) // "" if there is none
	return host
}
