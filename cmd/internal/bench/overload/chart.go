package main

import (
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Geometry of the charts, in pixels.
const chartWidth, chartLeft, plotWidth = 860, 56, 780

const blue, grey = "#0969da", "#d8dee4"

var nodeColors = []string{blue, "#bc7a2b", "#8250df", "#1b7c83", "#bf3989", "#57606a", "#54aeff", "#4d2d00"}

// canvas adds axes, legends and fractional coordinates.
type canvas struct{ report.Canvas }

func (c *canvas) text(x, y float64, class, s string) {
	c.Text(int(math.RoundToEven(x)), int(math.RoundToEven(y)), class, s)
}

func (c *canvas) box(x, y, width, height float64, color string) {
	if height > 0 {
		fmt.Fprintf(c, "<rect x=\"%.1f\" y=\"%.1f\" width=\"%.1f\" height=\"%.1f\" fill=%q/>\n", x, y, width, height, color)
	}
}

// legend draws one entry and returns the position of the next.
func (c *canvas) legend(x, y float64, color, name string) float64 {
	c.box(x, y-9, 10, 10, color)
	c.text(x+14, y, "small", name)
	return x + 28 + 6*float64(len(name))
}

// panel draws a heading and a vertical axis from 0 to at least highest. It returns the axis's scale.
func (c *canvas) panel(heading string, left, top, width, height, highest float64) (y func(float64) float64) {
	step := tickStep(highest, 5)
	end := max(1, math.Ceil(highest/step)) * step
	y = func(v float64) float64 { return top + height*(1-v/end) }
	c.text(left, top-12, "head", heading)
	for v := 0.0; v <= end; v += step {
		c.box(left, y(v), width, 1, grey)
		c.text(left-6, y(v)+4, "small end", fmt.Sprint(v))
	}
	return y
}

// tickStep returns a round whole step that divides a span into at most n parts.
func tickStep(span, n float64) float64 {
	decade := math.Pow10(int(math.Log10(max(span/n, 1))))
	for _, factor := range []float64{1, 2, 5} {
		if factor*decade*n >= span {
			return factor * decade
		}
	}
	return 10 * decade
}

func (c *canvas) finish(title string, height int) []byte {
	c.text(16, 26, "title", title)
	return c.SVG(title, chartWidth, height, " .end{text-anchor:end} .mid{text-anchor:middle} rect{shape-rendering:crispEdges}")
}

// scaleChart draws one panel of capacities for each limit.
func scaleChart(series [][]capacity) []byte {
	const top, height = 90, 220
	var c canvas
	c.legend(c.legend(16, 48, blue, "measured, in Mbit/s of events"), 48, grey, "proportional to the nodes")
	for i, s := range series {
		span := float64(plotWidth+chartLeft) / float64(len(series))
		left, column := chartLeft+float64(i)*span, (span-chartLeft)/float64(len(s))
		perNode, highest := s[0].Mbit/float64(s[0].Nodes), 0.0
		for _, x := range s {
			highest = max(highest, x.Mbit, perNode*float64(x.Nodes))
		}
		y := c.panel("Nodes with "+s[0].Limit+" each", left, top, span-chartLeft, height, highest)
		for k, x := range s {
			middle, linear := left+column*(float64(k)+0.5), y(perNode*float64(x.Nodes))
			c.box(middle-0.4*column, linear, 0.8*column, y(0)-linear, grey)
			c.box(middle-0.4*column, y(x.Mbit), 0.8*column, y(0)-y(x.Mbit), blue)
			c.text(middle, y(x.Mbit)-5, "mid", fmt.Sprintf("%.1f×", x.Mbit/s[0].Mbit))
			c.text(middle, y(0)+18, "mid", fmt.Sprint(x.Nodes))
		}
	}
	return c.finish("Highest real-time load with exact and unmarked scores", top+height+32)
}

// timelineChart draws the quality of the scores above each node's traffic and streams.
func timelineChart(title string, t limited.Timeline) []byte {
	const top, height, pitch, legendLeft = 84, 110, 156, 270
	var c canvas
	x := func(seconds float64) float64 { return chartLeft + plotWidth*seconds/t.Last().To }

	y := c.panel("Scores, %", chartLeft, top, plotWidth, height, 100)
	colors, at := []string{"#2da44e", "#aceebb", "#d4a72c", "#cf222e", "#57606a"}, float64(legendLeft)
	for i, name := range []string{"exact", "exact and marked", "wrong and marked", "wrong and unmarked", "failed"} {
		at = c.legend(at, top-12, colors[i], name)
	}
	for _, s := range t {
		sum := 0.0
		for i, n := range []int{s.Exact, s.ExactMarked, s.WrongMarked, s.WrongUnmarked, s.Failed} {
			percent := 100 * float64(n) / float64(max(1, s.Total()))
			sum += percent
			c.box(x(s.From), y(sum), x(s.To)-x(s.From)+0.1, y(0)-y(percent), colors[i])
		}
	}

	lines := func(heading string, top float64, value func(limited.NodeSample) float64) {
		highest := 0.0
		for i := range t {
			_, v := t[i : i+1].Busiest(value)
			highest = max(highest, v)
		}
		y, at := c.panel(heading, chartLeft, top, plotWidth, height, highest), float64(legendLeft)
		for i := range t[0].Nodes {
			color := nodeColors[i%len(nodeColors)]
			at = c.legend(at, top-12, color, nodeName(i))
			fmt.Fprintf(&c, "<polyline fill=\"none\" stroke=%q stroke-width=\"1.8\" points=\"", color)
			for _, s := range t {
				fmt.Fprintf(&c, "%.0f,%.0f ", x((s.From+s.To)/2), y(value(s.Nodes[i])))
			}
			c.WriteString("\"/>\n")
		}
	}
	lines("Received, Mbit/s", top+pitch, func(n limited.NodeSample) float64 { return n.MbitIn })
	lines("Streams", top+2*pitch, func(n limited.NodeSample) float64 { return float64(n.Streams) })

	const bottom = top + 2*pitch + height
	for v := 0.0; v <= t.Last().To; v += tickStep(t.Last().To, 12) {
		c.text(x(v), bottom+18, "small mid", fmt.Sprint(v, " s"))
	}
	for _, s := range t {
		if s.Event != "" {
			c.text(x(s.From)-4, 52, "small", "▼ "+s.Event)
			for panel := range 3 {
				c.box(x(s.From), float64(top+panel*pitch), 1, height, "#1b1f24")
			}
		}
	}
	return c.finish(title, bottom+32)
}
