package api

import "fmt"

// SecretFaults says what is wrong with the files of keys, tokens and certificates of one process.
// Each text names a flag and its file, and is empty if no file has that fault.
type SecretFaults struct {
	Invalid  string `json:"invalid,omitempty"`  // the process could not start with the file's present content
	Expiring string `json:"expiring,omitempty"` // a certificate is near its end
	Expired  string `json:"expired,omitempty"`
}

func (d *diagnosis) secrets(members []Member, routing *RoutingSummary) {
	for _, m := range members {
		if m.Load != nil {
			d.secretsOf(m.Name, m.Name, m.Load.Secrets)
		}
	}
	if routing == nil {
		return
	}
	for _, r := range routing.Routers {
		if !r.Vanished {
			d.secretsOf("the router "+r.Name, "", r.Secrets)
		}
	}
}

// secretsOf adds the problems of one process. node is their Problem.Node.
func (d *diagnosis) secretsOf(process, node string, faults SecretFaults) {
	add := func(kind, severity, format, fault string) {
		if fault != "" {
			*d = append(*d, Problem{Kind: kind, Severity: severity, Text: fmt.Sprintf(format, process, fault), Node: node})
		}
	}
	add("secret_invalid", Warning, "%s could not start again, so correct its %s", faults.Invalid)
	add("certificate_expiring", Warning, "%s needs a new certificate soon: %s; replace the file", faults.Expiring)
	add("certificate_expired", Critical, "%s needs a new certificate: %s; replace the file", faults.Expired)
}
