package driver

import (
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

var nodeColors = []string{report.Blue, "#bc7a2b", "#8250df", "#1b7c83", "#bf3989", "#57606a", "#54aeff", "#4d2d00"}

// Chart draws the quality of the scores above each node's traffic and streams.
func (t Timeline) Chart(title string) []byte {
	// Geometry, in pixels.
	const chartWidth, chartLeft, plotWidth = 860, 56, 780
	const top, height, pitch, legendLeft = 84, 110, 156, 270
	var c report.Canvas
	x := func(seconds float64) float64 { return chartLeft + plotWidth*seconds/t.Last().To }

	y := c.Panel("Scores, %", chartLeft, top, plotWidth, height, 100)
	colors, at := []string{"#2da44e", "#aceebb", "#d4a72c", "#cf222e", "#57606a"}, float64(legendLeft)
	for i, name := range []string{"exact", "exact and marked", "wrong and marked", "wrong and unmarked", "failed"} {
		at = c.Legend(at, top-12, colors[i], name)
	}
	for _, s := range t {
		sum := 0.0
		for i, n := range []int{s.Exact, s.ExactMarked, s.WrongMarked, s.WrongUnmarked, s.Failed} {
			percent := 100 * float64(n) / float64(max(1, s.Total()))
			sum += percent
			c.Box(x(s.From), y(sum), x(s.To)-x(s.From)+0.1, y(0)-y(percent), colors[i])
		}
	}

	lines := func(heading string, top float64, value func(NodeSample) float64) {
		highest := 0.0
		for i := range t {
			_, v := t[i : i+1].Busiest(value)
			highest = max(highest, v)
		}
		y, at := c.Panel(heading, chartLeft, top, plotWidth, height, highest), float64(legendLeft)
		for i := range t[0].Nodes {
			color := nodeColors[i%len(nodeColors)]
			at = c.Legend(at, top-12, color, t[0].Nodes[i].Name)
			fmt.Fprintf(&c, "<polyline fill=\"none\" stroke=%q stroke-width=\"1.8\" points=\"", color)
			for _, s := range t {
				fmt.Fprintf(&c, "%.0f,%.0f ", x((s.From+s.To)/2), y(value(s.Nodes[i])))
			}
			c.WriteString("\"/>\n")
		}
	}
	lines("Received, Mbit/s", top+pitch, func(n NodeSample) float64 {
		if n.Load != nil {
			return float64(n.Load.EventBytes) * 8e-6
		}
		return n.MbitIn
	})
	lines("Streams", top+2*pitch, func(n NodeSample) float64 { return float64(n.Streams) })

	const bottom = top + 2*pitch + height
	for v := 0.0; v <= t.Last().To; v += report.TickStep(t.Last().To, 12) {
		c.Label(x(v), bottom+18, "small mid", fmt.Sprint(v, " s"))
	}
	for _, s := range t {
		if s.Event != "" {
			c.Label(x(s.From)-4, 52, "small", "▼ "+s.Event)
			for panel := range 3 {
				c.Box(x(s.From), float64(top+panel*pitch), 1, height, "#1b1f24")
			}
		}
	}
	return c.Titled(title, chartWidth, bottom+32)
}
