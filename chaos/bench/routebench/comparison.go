package routebench

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// The targets of a Comparison.
const (
	MaxFirstTokenRatio = 1.05 // our median over the best rival's
	MaxReuseGap        = 1.0  // between the picker and the proxy, in percentage points
)

// Comparison holds the rows of a Matrix, ordered by speed, workload and set-up.
type Comparison []Row

// groups splits the rows into those that differ only in the policy.
func (c Comparison) groups() (groups []Comparison) {
	for i, row := range c {
		if i == 0 || row.group() != c[i-1].group() {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], row)
	}
	return groups
}

func (c Comparison) find(policy Policy) *Row {
	if i := slices.IndexFunc(c, func(r Row) bool { return r.Policy == policy }); i >= 0 {
		return &c[i]
	}
	return nil
}

// bestRival returns the rival with the lowest median time to first token, or nil.
func (c Comparison) bestRival() (best *Row) {
	for i, row := range c {
		if row.Policy.rival() && (best == nil || row.firstTokenMs(50) < best.firstTokenMs(50)) {
			best = &c[i]
		}
	}
	return best
}

// Check returns an error for each missed target. Targets apply at every speed, so that a
// result that only one speed produces does not pass.
func (c Comparison) Check() error {
	var errs []error
	for _, g := range c.groups() {
		best := g.bestRival()
		for _, row := range g {
			if best != nil && row.Policy.ours() && row.firstTokenMs(50) > MaxFirstTokenRatio*best.firstTokenMs(50) {
				errs = append(errs, fmt.Errorf("%s: the median time to first token is %.0f ms with %s and %.0f ms with %s",
					row.group(), row.firstTokenMs(50), row.Policy, best.firstTokenMs(50), best.Policy))
			}
		}
		if proxy, envoy := g.find(Proxy), g.find(Envoy); proxy != nil && envoy != nil && math.Abs(proxy.reusePercent()-envoy.reusePercent()) > MaxReuseGap {
			errs = append(errs, fmt.Errorf("%s: reuse is %.1f%% with envoy and %.1f%% with proxy", proxy.group(), envoy.reusePercent(), proxy.reusePercent()))
		}
	}
	return errors.Join(errs...)
}

// Print writes one table per workload, set-up and speed, and the effect of the speed.
func (c Comparison) Print(w io.Writer) error {
	var out bytes.Buffer
	for _, g := range c.groups() {
		repeats := max(len(g[0].Repeats), 1)
		fmt.Fprintf(&out, "%s (%d x %d requests)\n", g[0].group(), repeats, len(g[0].FirstToken)/repeats)
		t, best := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0), g.bestRival()
		fmt.Fprintln(t, "ROUTER\tREUSE\tBUSIEST/MEAN: REQUESTS\tTOKENS\tTTFT P50\tP90\tP99\tROUTING P50\tPER TOKEN\tP50/BEST RIVAL\tCPU/REQUEST\tSPEED\tUNSCORED")
		for _, x := range g {
			ratio, routing, cpu, speed, unscored := "-", "-", "-", "-", "-"
			if best != nil {
				ratio = fmt.Sprintf("%.2f", x.firstTokenMs(50)/best.firstTokenMs(50))
			}
			if !x.Policy.inProcess() {
				cpu, speed = fmt.Sprintf("%.2f ms", x.CPU.Seconds()*1000/float64(len(x.FirstToken))), fmt.Sprintf("%.1fx", x.Speed)
			}
			if len(x.Routing) > 0 {
				routing = fmt.Sprintf("%.0f ms", meter.PercentileMs(x.Routing, 50))
			}
			if x.Policy.ours() {
				unscored = fmt.Sprint(x.Fallbacks)
			}
			fmt.Fprintf(t, "%s\t%.1f%%\t%.2f\t%.2f\t%s\t%s\t%.0f ms\t%s\t%.1f ms\t%s\t%s\t%s\t%s\n", x.Policy, x.reusePercent(),
				report.MostOverMean(x.Requests), report.MostOverMean(x.Computed), x.firstTokenSpread(50), x.firstTokenSpread(90), x.firstTokenMs(99), routing,
				x.Decoding.Seconds()*1000/float64(max(x.Output, 1)), ratio, cpu, speed, unscored)
		}
		fmt.Fprintln(t)
		if err := t.Flush(); err != nil {
			return err
		}
	}
	for i, a := range c {
		for _, b := range c[i+1:] {
			if a.Workload == b.Workload && a.Setup == b.Setup && a.Policy == b.Policy && !a.Policy.inProcess() {
				fmt.Fprintf(&out, "%s, %s, %s: from %.1fx to %.1fx speed, reuse changes by %+.1f points and the median by %+.1f%%\n",
					a.Workload, a.Setup, a.Policy, a.Speed, b.Speed, b.reusePercent()-a.reusePercent(), 100*(b.firstTokenMs(50)/a.firstTokenMs(50)-1))
			}
		}
	}
	_, err := out.WriteTo(w)
	return err
}
