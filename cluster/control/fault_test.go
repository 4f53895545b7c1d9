package control

import (
	"strings"
	"testing"
)

// The port responds, so advice about the firewall would mislead.
func TestFaultNamesAnotherNodeAtTheLinkPort(t *testing.T) {
	var r reply
	r.member.ServerID = "member"
	r.status.ServerID = "another"
	if fault := r.fault(); !strings.Contains(fault, "another data directory") {
		t.Errorf("got %q", fault)
	}
}
