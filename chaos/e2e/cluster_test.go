package e2e

import (
	"fmt"
	"time"
)

// awaitSources waits until n sources have an ingest node.
func (c *processes) awaitSources(n int) {
	c.tb.Helper()
	await(c.tb, 30*time.Second, func() string {
		sources := 0
		ms := c.members()
		for _, m := range ms {
			sources += m.Sources
		}
		if sources != n {
			return fmt.Sprintf("%d of %d sources have a reader: %+v", sources, n, ms)
		}
		return ""
	})
}

// awaitGone waits until a node has left: it is no longer a member, and its process has exited.
func (c *processes) awaitGone(name string) {
	c.tb.Helper()
	p := c.nodes[name]
	delete(c.nodes, name)
	await(c.tb, 60*time.Second, func() string {
		if m, is := c.members()[name]; is {
			return fmt.Sprintf("%s is still a member: %+v", name, m)
		}
		return ""
	})
	if err := p.Wait(20 * time.Second); err != nil { // after a non-zero exit a supervisor would restart it
		c.tb.Errorf("the process of %s, which left, %v", name, err)
	}
}
