package report

import (
	"bytes"
	"fmt"
	"html"
	"math"
)

// Canvas collects the elements of an SVG chart.
type Canvas struct{ bytes.Buffer }

// Text draws s, escaped, with the given CSS classes.
func (c *Canvas) Text(x, y int, class, s string) {
	fmt.Fprintf(c, "<text x=\"%d\" y=\"%d\" class=%q>%s</text>\n", x, y, class, html.EscapeString(s))
}

// SVG returns the finished image. style adds CSS rules to the classes title, head and small.
func (c *Canvas) SVG(label string, width, height int, style string) []byte {
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" aria-label="%s">
<style>text{font:13px sans-serif;fill:#1b1f24} .title{font-size:16px} .title,.head{font-weight:600} .small{font-size:11px;fill:#57606a}%s</style>
<rect width="100%%" height="100%%" fill="#fff"/>
%s</svg>
`, width, height, html.EscapeString(label), style, c)
}

// The colors of kvcluster's figures and of grid lines.
const Blue, Grey = "#0969da", "#d8dee4"

// Label is Text at fractional coordinates. The classes end and mid align it.
func (c *Canvas) Label(x, y float64, class, s string) {
	c.Text(int(math.RoundToEven(x)), int(math.RoundToEven(y)), class, s)
}

// Box draws a rectangle.
func (c *Canvas) Box(x, y, width, height float64, color string) {
	if height > 0 {
		fmt.Fprintf(c, "<rect x=\"%.1f\" y=\"%.1f\" width=\"%.1f\" height=\"%.1f\" fill=%q/>\n", x, y, width, height, color)
	}
}

// Legend draws one entry and returns the position of the next.
func (c *Canvas) Legend(x, y float64, color, name string) float64 {
	c.Box(x, y-9, 10, 10, color)
	c.Label(x+14, y, "small", name)
	return x + 28 + 6*float64(len(name))
}

// Panel draws a heading and a vertical axis from 0 to at least highest. It returns the axis's scale.
func (c *Canvas) Panel(heading string, left, top, width, height, highest float64) (y func(float64) float64) {
	step := TickStep(highest, 5)
	end := max(1, math.Ceil(highest/step)) * step
	y = func(v float64) float64 { return top + height*(1-v/end) }
	c.Label(left, top-12, "head", heading)
	for v := 0.0; v <= end; v += step {
		c.Box(left, y(v), width, 1, Grey)
		c.Label(left-6, y(v)+4, "small end", fmt.Sprint(v))
	}
	return y
}

// TickStep returns a round whole step that divides a span into at most n parts.
func TickStep(span, n float64) float64 {
	decade := math.Pow10(int(math.Log10(max(span/n, 1))))
	for _, factor := range []float64{1, 2, 5} {
		if factor*decade*n >= span {
			return factor * decade
		}
	}
	return 10 * decade
}

// Titled returns the finished image, with a title at its top.
func (c *Canvas) Titled(title string, width, height int) []byte {
	c.Text(16, 26, "title", title)
	return c.SVG(title, width, height, " .end{text-anchor:end} .mid{text-anchor:middle} rect{shape-rendering:crispEdges}")
}
