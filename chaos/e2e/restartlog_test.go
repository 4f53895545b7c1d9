package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestOnlyAnUnplannedStopLogsLostContact(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	c.awaitFaultTolerant()
	leader := c.findMember(func(m memberView) bool { return m.Role == "leader" })
	other := c.findMember(func(m memberView) bool { return m.Name != leader })
	read := 0
	newComplaints := func() [][]byte {
		text, err := os.ReadFile(filepath.Join(c.dir, leader+".log"))
		if err != nil {
			t.Fatal(err)
		}
		text = text[read:]
		read += len(text)
		return regexp.MustCompile(`level=(ERROR|WARN.* session=`+other+`).*`).FindAll(text, -1)
	}

	newComplaints()
	c.stopNode(other, time.Minute)
	c.start(other)
	c.awaitFaultTolerant()
	if lines := newComplaints(); lines != nil {
		t.Errorf("a planned restart logged %q", lines)
	}

	c.kill(other)
	await(t, time.Minute, func() string {
		if newComplaints() == nil {
			return "the kill was not logged"
		}
		return ""
	})
}
