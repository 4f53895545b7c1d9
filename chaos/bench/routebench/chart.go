package routebench

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// Geometry of the chart, in pixels.
const (
	chartMargin = 16
	chartHeader = 84
	labelWidth  = 190
	panelWidth  = 240
	barWidth    = 125 // of the longest bar of a workload
	rowHeight   = 18
)

var labels = map[string]string{
	string(RoundRobin): "round robin", string(TrueCaches): "kvcluster, true caches", string(Proxy): "kvcluster proxy", string(Envoy): "Envoy + kvcluster picker",
	string(SMGSticky): "smg, session affinity", string(VLLMKV): "vllm-router kv_aware", string(VLLMCache): "vllm-router cache_aware",
	string(One): "One router", string(Four): "Four routers", string(Restart): "Four, restarted halfway",
}

// WriteSVG draws the median time to first token at the first speed: a row of panels per
// workload, with a common scale, and a column per set-up.
func (c Comparison) WriteSVG(w io.Writer) error {
	var workloads, setups, policies []string
	place := func(list *[]string, name string) int {
		if !slices.Contains(*list, name) {
			*list = append(*list, name)
		}
		return slices.Index(*list, name)
	}
	rows := slices.DeleteFunc(slices.Clone(c), func(r Row) bool { return r.MaxSpeed != c[0].MaxSpeed })
	longest := map[string]float64{}
	for _, r := range rows {
		longest[r.Workload] = max(longest[r.Workload], r.firstTokenMs(50))
	}
	for _, g := range slices.Backward(rows.groups()) { // the first group may lack a policy
		for _, r := range g {
			place(&policies, string(r.Policy))
		}
	}
	var body report.Canvas
	write := func(x, y int, class, s string) { body.Text(x, y, class, cmp.Or(labels[s], s)) }
	left := func(setup int) int { return chartMargin + labelWidth + setup*panelWidth }
	top := func(workload int) int { return chartHeader + workload*(len(policies)+2)*rowHeight }
	for _, r := range rows {
		x, y := left(place(&setups, string(r.Setup))), top(place(&workloads, r.Workload))+(1+place(&policies, string(r.Policy)))*rowHeight
		width, color := barWidth*r.firstTokenMs(50)/longest[r.Workload], "#afb8c1"
		if r.Policy.ours() {
			color = "#0969da"
		} else if r.Policy.rival() {
			color = "#bc7a2b"
		}
		fmt.Fprintf(&body, "<rect x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"13\" fill=%q/>\n", x, y-11, width, color)
		write(x+int(width)+5, y, "small", fmt.Sprintf("%.0f ms, %.0f%%", r.firstTokenMs(50), r.reusePercent()))
	}
	write(chartMargin, 26, "title", "Median time to first token at the client, on mock engines")
	write(chartMargin, 44, "small", "Modelled; shorter is better. Percentages are prompt tokens found in the cache.")
	for i, setup := range setups {
		write(left(i), chartHeader-10, "head", setup)
	}
	for i, workload := range workloads {
		write(chartMargin, top(i), "head", workload)
		for j, policy := range policies {
			write(chartMargin, top(i)+(1+j)*rowHeight, "label", policy)
		}
	}
	_, err := w.Write(body.SVG("Time to first token by router", left(max(len(setups), 2)), top(len(workloads))-rowHeight, ""))
	return err
}
