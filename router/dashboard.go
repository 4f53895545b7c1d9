package router

import "github.com/kvcluster/kvcluster/router/internal/ui"

// dashboard serves GET /ui and its assets.
func (c *call) dashboard() error {
	c.code = ui.Serve(c.w, c.r)
	return nil
}
