package goodput

import (
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// Geometry of the chart, in pixels.
const (
	chartColumns            = 3
	chartLeft, chartTop     = 56, 104
	panelWidth, panelHeight = 310, 200
	plotWidth, plotHeight   = 250, 140
	legendWidth             = 128
)

// The vertical axis spans these powers of ten, in seconds.
const lowestDecade, highestDecade = -1, 2

var colors = map[Policy]string{
	Kvcluster: "#0969da", Exact: "#0a3069", Previous: "#54aeff", LeastRequests: "#57606a", SMG: "#bc7a2b", LLMD: "#8250df", Dynamo: "#2da44e", LMetric: "#cf222e",
	Affinity: "#bf3989",
}

// WriteSVG draws the p90 time to first token against load, with one panel for each workload.
func (r Report) WriteSVG(w io.Writer) error {
	var body report.Canvas
	body.Text(16, 26, "title", "Modelled p90 time to first token against load")
	body.Text(16, 44, "small", "Requests a second (coding: sessions). A dot marks the goodput, which also needs timely later tokens. All policies but kvcluster are formulas, not programs.")
	panels := 0
	for _, c := range r {
		results := slices.DeleteFunc(slices.Clone(c.Results), func(x Result) bool { return x.Curve == nil })
		if len(results) == 0 {
			continue
		}
		left, top := chartLeft+panels%chartColumns*panelWidth, chartTop+panels/chartColumns*panelHeight
		highest := results[0].Curve[len(results[0].Curve)-1].Load
		x := func(load float64) int { return left + int(plotWidth*load/highest) }
		y := func(seconds float64) int {
			return top + int(plotHeight*min(max((highestDecade-math.Log10(seconds))/(highestDecade-lowestDecade), 0), 1))
		}
		body.Text(left, top-8, "head", c.name())
		for decade := lowestDecade; decade <= highestDecade; decade++ {
			at := math.Pow10(decade)
			fmt.Fprintf(&body, "<path d=\"M%d %dh%d\" stroke=\"#d8dee4\"/>\n", left, y(at), plotWidth)
			body.Text(left-36, y(at)+4, "small", fmt.Sprint(at, " s"))
		}
		for _, load := range []float64{highest / 4, highest / 2, highest * 3 / 4, highest} {
			body.Text(x(load)-12, top+plotHeight+20, "small", formatLoad(load))
		}
		for i, result := range slices.Backward(results) {
			color, width := colors[result.Policy], 1.2
			if result.Policy == Kvcluster {
				width = 2.5
			}
			fmt.Fprintf(&body, "<polyline fill=\"none\" stroke=%q stroke-width=\"%g\" points=\"", color, width)
			for _, p := range result.Curve {
				fmt.Fprintf(&body, "%d,%d ", x(p.Load), y(p.P90))
			}
			fmt.Fprintf(&body, "\"/>\n<circle cx=\"%d\" cy=\"%d\" r=\"4\" fill=%q/>\n", x(result.goodput()), top+plotHeight+4, color)
			if panels == 0 {
				fmt.Fprintf(&body, "<circle cx=\"%d\" cy=\"64\" r=\"4\" fill=%q/>\n", 20+i*legendWidth, color)
				body.Text(30+i*legendWidth, 68, "label", string(result.Policy))
			}
		}
		panels++
	}
	_, err := w.Write(body.SVG("Latency against load by policy", chartColumns*panelWidth+chartLeft/2, chartTop+(panels+chartColumns-1)/chartColumns*panelHeight-24, ""))
	return err
}
