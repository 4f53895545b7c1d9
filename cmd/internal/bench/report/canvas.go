package report

import (
	"bytes"
	"fmt"
	"html"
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
