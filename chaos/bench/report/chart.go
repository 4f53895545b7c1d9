package report

import (
	"cmp"
	"fmt"
	"io"
	"math"
)

// Geometry of the chart, in pixels.
const (
	chartWidth  = 980
	chartLabel  = 430
	chartPlot   = 380
	chartLine   = 22
	chartMargin = 16
)

// WriteSVG writes a self-contained chart of the main measures, which are those with a target. Each run is a
// dot, and the median is a bar. The center line is 1 for a ratio, and otherwise the median. The scale is
// logarithmic and spans a factor of eight to each side; better values are on the right.
func (r *Report) WriteSVG(w io.Writer) error {
	var body Canvas
	y := chartMargin + 52
	body.Text(chartMargin, chartMargin+8, "title", "kvcluster bench "+cmp.Or(r.Name, "index"))
	note := fmt.Sprintf("%s, %d cores, load %.1f, %s; %s", r.Host.CPU, r.Host.Cores, r.Host.Load, r.Host.Go, r.Time.Format("2006-01-02 15:04 MST"))
	if r.Quick {
		note += "; short form, no figures to quote"
	}
	body.Text(chartMargin, chartMargin+26, "small", note)
	body.Text(chartLabel+chartPlot/2-60, chartMargin+44, "small", "ratio 1, or the median")
	body.Text(chartLabel, chartMargin+44, "small", "worse")
	body.Text(chartLabel+chartPlot-32, chartMargin+44, "small", "better")
	top := y - 4
	for i := range r.Rows {
		for j := range r.Rows[i].Measures {
			m := &r.Rows[i].Measures[j]
			if m.AtLeast == 0 || len(m.Runs) == 0 {
				continue
			}
			m.draw(&body, r.Rows[i].Name, y)
			y += chartLine
		}
	}
	middle := chartLabel + chartPlot/2
	fmt.Fprintf(&body, `<line x1="%d" y1="%d" x2="%d" y2="%d" class="center"/>`+"\n", middle, top, middle, y)
	const style = " .band{fill:#f3f5f7} .dot,.median{fill:#0969da} .dot{fill-opacity:.45} .center{stroke:#57606a;stroke-width:1}"
	_, err := w.Write(body.SVG("kvcluster benchmark", chartWidth, y+chartMargin, style))
	return err
}

// draw puts one measure on the line at y.
func (m *MeasureReport) draw(w *Canvas, row string, y int) {
	fmt.Fprintf(w, `<rect x="%d" y="%d" width="%d" height="%d" class="band"/>`+"\n", chartLabel, y, chartPlot, chartLine-4)
	w.Text(chartMargin, y+13, "label", row+": "+m.Title)
	for _, v := range m.Runs {
		fmt.Fprintf(w, `<circle cx="%.1f" cy="%d" r="3.5" class="dot"/>`+"\n", m.place(v), y+9)
	}
	fmt.Fprintf(w, `<rect x="%.1f" y="%d" width="3" height="%d" class="median"/>`+"\n", m.place(m.Median)-1.5, y+1, chartLine-6)
	label := fmt.Sprintf("%s %s (%s to %s)", m.show(m.Median), m.Unit, m.show(m.Min), m.show(m.Max))
	w.Text(chartLabel+chartPlot+8, y+13, "small", label)
}

// place returns the x coordinate of a value, clamped to the plot.
func (m *MeasureReport) place(v float64) float64 {
	ratio := v
	if m.Unit != "x" {
		ratio /= cmp.Or(m.Median, 1)
	}
	if !m.HigherIsBetter {
		ratio = 1 / ratio
	}
	at := 0.5 + math.Log(max(ratio, 1e-9))/math.Log(64)
	return chartLabel + chartPlot*min(max(at, 0), 1)
}
