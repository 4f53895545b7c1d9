package driver

import (
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/client"
)

var nodeColors = []string{report.Blue, "#bc7a2b", "#8250df", "#1b7c83", "#bf3989", "#57606a", "#54aeff", "#4d2d00"}

// Chart draws any queries and the quality of the scores, above each node's traffic and streams.
func (t Timeline) Chart(title string) []byte {
	// Geometry, in pixels.
	const chartWidth, chartLeft, plotWidth = 860, 56, 780
	const firstTop, height, pitch, legendLeft = 84, 110, 156, 270
	var c report.Canvas
	x := func(seconds float64) float64 { return chartLeft + plotWidth*seconds/t.Last().To }

	panels := 0
	panel := func(heading string, highest float64) (top float64, y func(float64) float64) {
		top = float64(firstTop + panels*pitch)
		panels++
		return top, c.Panel(heading, chartLeft, top, plotWidth, height, highest)
	}

	// bars stacks the counts of each sample, in the unit that scale gives one count.
	bars := func(heading string, names, colors []string, counts func(Sample) (each []int, scale float64)) {
		highest := 0.0
		for _, s := range t {
			each, scale := counts(s)
			highest = max(highest, math.Round(scale*float64(report.Sum(each))))
		}
		top, y := panel(heading, highest)
		at := float64(legendLeft)
		for i, name := range names {
			at = c.Legend(at, top-12, colors[i], name)
		}
		for _, s := range t {
			each, scale := counts(s)
			for i, n := range each {
				c.Box(x(s.From), y(scale*float64(report.Sum(each[:i+1]))), x(s.To)-x(s.From)+0.1, y(0)-y(scale*float64(n)), colors[i])
			}
		}
	}
	const green, lightGreen, yellow, red, grey = "#2da44e", "#aceebb", "#d4a72c", "#cf222e", "#57606a"
	if t.Demand().Total() > 0 {
		bars("Queries/s", []string{"complete", "marked", "without scores"}, []string{green, yellow, grey}, func(s Sample) ([]int, float64) {
			return []int{s.Demand.Complete, s.Demand.Marked, s.Demand.Unscored + s.Demand.Failed}, 1 / (s.To - s.From)
		})
	}
	names := []string{"exact", "exact and marked", "wrong and marked", "wrong and unmarked", "failed"}
	bars("Scores, %", names, []string{green, lightGreen, yellow, red, grey}, func(s Sample) ([]int, float64) {
		return []int{s.Exact, s.ExactMarked, s.WrongMarked, s.WrongUnmarked, s.Failed}, 100 / float64(max(1, s.Total()))
	})

	lines := func(heading string, value func(NodeSample) float64) {
		highest := 0.0
		for i := range t {
			_, v := t[i : i+1].Busiest(value)
			highest = max(highest, v)
		}
		top, y := panel(heading, highest)
		at := float64(legendLeft)
		for i := range t[0].Nodes {
			color := nodeColors[i%len(nodeColors)]
			at = c.Legend(at, top-12, color, client.Printable(t[0].Nodes[i].Name))
			fmt.Fprintf(&c, "<polyline fill=\"none\" stroke=%q stroke-width=\"1.8\" points=\"", color)
			for _, s := range t {
				fmt.Fprintf(&c, "%.0f,%.0f ", x((s.From+s.To)/2), y(value(s.Nodes[i])))
			}
			c.WriteString("\"/>\n")
		}
	}
	lines("Received, Mbit/s", func(n NodeSample) float64 {
		if n.Load != nil {
			return float64(n.Load.EventBytes) * 8e-6
		}
		return n.MbitIn
	})
	lines("Streams", func(n NodeSample) float64 { return float64(n.Streams) })

	bottom := firstTop + (panels-1)*pitch + height
	for v := 0.0; v <= t.Last().To; v += report.TickStep(t.Last().To, 12) {
		c.Label(x(v), float64(bottom+18), "small mid", fmt.Sprint(v, " s"))
	}
	for _, s := range t {
		if s.Event != "" {
			c.Label(x(s.From)-4, 52, "small", "▼ "+s.Event)
			for i := range panels {
				c.Box(x(s.From), float64(firstTop+i*pitch), 1, height, "#1b1f24")
			}
		}
	}
	return c.Titled(title, chartWidth, bottom+32)
}
