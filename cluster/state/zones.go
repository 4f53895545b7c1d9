package state

import "strings"

// Zones returns, by member name, the zone that placement assumes. Names are compared like those of machines, and
// each zone gets the lowest of its spellings. Members announce a zone as it was given, because a leader of release 1.1
// would take a changed spelling for another zone.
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
