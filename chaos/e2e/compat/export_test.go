package compat

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

// checkImport imports an older export, and expects the same entries back.
func checkImport(t *testing.T, c *cluster, file string) {
	c.start()
	c.ok(0, "kvcluster import "+file)
	want := exchange{Exact: true, response: response{Body: readJSON[any](t, file)}}
	must(t, want.compare(response{Body: c.ok(0, "kvcluster export")}))
}

// checkUnadmittedNode starts one node of a format 1 cluster whose other members do not accept it.
// The old binary must still be able to open the directory afterwards.
func checkUnadmittedNode(t *testing.T, c *cluster) {
	c.extract("testdata/99f2702")
	identity := func() string {
		raw, err := os.ReadFile(filepath.Join(c.data(0), "identity.json"))
		must(t, err)
		return string(raw)
	}
	before := identity()
	l := rig.Launcher{Command: []string{c.bin}, Dir: t.TempDir()}
	p, err := l.Begin("n1", c.serveFlags(0)...)
	must(t, err)
	c.processes = append(c.processes, p)
	eventually(t, time.Minute, func() error { _, err := c.request(0, "GET /ready"); return err })
	rig.StopAll(c.processes)
	if after := identity(); after != before {
		t.Errorf("identity.json changed from\n%s\nto\n%s", before, after)
	}
}
