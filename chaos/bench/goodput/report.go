package goodput

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"text/tabwriter"
)

// The targets of a Report.
const (
	minGoodputRatio = 0.95 // kvcluster's over the best rival's
	minVariantRatio = 0.98 // over that with exact scores, and those without the credit for a pool and without pulls
	minHoldingRatio = 0.97 // its goodput, and its throughput beside a batch, over those without a queue
	minPullGain     = 1.1  // its goodput over that without pulls, on movingWorkloads
	maxLightRatio   = 1.05 // its median time to first token at light load over the previous version's
	// maxTailRatio bounds the same ratio of the p99 at the previous version's goodput, on tailWorkload.
	maxTailRatio, tailWorkload = 1.0 / 3, "one-small"
)

// movingWorkloads are those whose prefixes must move between engines.
var movingWorkloads = []string{"hot-documents", "growing", "shrinking"}

// Report holds the cases, by workload and then scale.
type Report []Case

func (c Case) name() string {
	if c.Generated {
		return c.Workload + " (generated)"
	}
	return c.Workload
}

// find returns a policy's result for a number of replicas, or nil.
func (c Case) find(p Policy, replicas int) *Result {
	if i := slices.IndexFunc(c.Results, func(r Result) bool { return r.Policy == p && r.Replicas == replicas }); i >= 0 {
		return &c.Results[i]
	}
	return nil
}

// with returns one result for each policy.
func (c Case) with(replicas int) []Result {
	return slices.DeleteFunc(slices.Clone(c.Results), func(r Result) bool { return r.Replicas != 0 && r.Replicas != replicas })
}

// ratio returns kvcluster's goodput over that of the best rival, which is "" if there is no ratio.
func (c Case) ratio(replicas int) (ratio float64, best Policy) {
	ours, highest := c.find(Kvcluster, replicas), 0.0
	for _, r := range c.with(replicas) {
		if ours != nil && !r.Policy.replicated() && r.goodput() > highest {
			ratio, best, highest = ours.goodput()/r.goodput(), r.Policy, r.goodput()
		}
	}
	return ratio, best
}

// dimensions returns the scales and the numbers of replicas, in order of appearance.
func (r Report) dimensions() (scales []float64, replicas []int) {
	for _, c := range r {
		if !slices.Contains(scales, c.Scale) {
			scales = append(scales, c.Scale)
		}
		for _, x := range c.Results {
			if x.Replicas != 0 && !slices.Contains(replicas, x.Replicas) {
				replicas = append(replicas, x.Replicas)
			}
		}
	}
	if replicas == nil {
		replicas = []int{1}
	}
	return scales, replicas
}

// Check returns an error for each missed target.
func (r Report) Check() error {
	var errs []error
	_, replicas := r.dimensions()
	for _, c := range r {
		for _, n := range replicas {
			missed := func(format string, args ...any) {
				errs = append(errs, fmt.Errorf("%s, scale %g, replicas %d: %s", c.name(), c.Scale, n, fmt.Sprintf(format, args...)))
			}
			if ratio, best := c.ratio(n); best != "" && ratio < minGoodputRatio {
				missed("goodput is %.2f times that of %s", ratio, best)
			}
			ours, previous := c.find(Kvcluster, n), c.find(Previous, n)
			for _, p := range []Policy{Exact, NoPool, NoPulls, NoQueue} {
				least := minVariantRatio
				if p == NoQueue {
					least = minHoldingRatio
				}
				if p == NoPulls && slices.Contains(movingWorkloads, c.Workload) {
					least = minPullGain
				}
				if variant := c.find(p, n); ours != nil && variant != nil && ours.goodput() < least*variant.goodput() {
					missed("goodput is %.3f times that of %s", ours.goodput()/variant.goodput(), p)
				}
			}
			if ours == nil || ours.Light == nil {
				continue
			}
			if ours.Light.P50 > maxLightRatio*previous.Light.P50 {
				missed("at light load the median time to first token is %.3f s, and %.3f s with %s", ours.Light.P50, previous.Light.P50, Previous)
			}
			if c.Workload == tailWorkload && ours.Busy.P99 > maxTailRatio*previous.Busy.P99 {
				missed("the p99 time to first token is %.1f s, and %.1f s with %s", ours.Busy.P99, previous.Busy.P99, Previous)
			}
		}
	}
	return errors.Join(errs...)
}

// Print writes a table of goodput for each scale and number of replicas, and one of latency.
func (r Report) Print(w io.Writer) error {
	var out bytes.Buffer
	t := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	scales, replicas := r.dimensions()
	fmt.Fprintln(t, "Modelled goodput in requests a second (coding: sessions), as the mean over the seeds. All policies but kvcluster are formulas, not programs.")
	for _, scale := range scales {
		for _, n := range replicas {
			fmt.Fprintf(t, "\nScale %g, replicas %d\n", scale, n)
			slices.DeleteFunc(slices.Clone(r), func(c Case) bool { return c.Scale != scale }).printGoodput(t, n)
		}
	}
	header := fmt.Sprintf("\nTime to first token and reuse at the goodput of %s, and at %g of it (light)\n", Previous, lightLoad) +
		"WORKLOAD\tREPLICAS\tPOLICY\tLIGHT P50\tP50\tP90\tP99\tREUSE\n"
	for _, c := range r {
		for _, n := range replicas {
			for _, x := range c.with(n) {
				if b := x.Busy; b != nil {
					fmt.Fprintf(t, "%s%s\t%d\t%s\t%.3f s\t%.2f s\t%.2f s\t%.2f s\t%.1f%%\n", header, c.name(), n, x.Policy, x.Light.P50, b.P50, b.P90, b.P99, 100*b.Reuse)
					header = ""
				}
			}
		}
	}
	_ = t.Flush() // a buffer cannot fail
	_, err := out.WriteTo(w)
	return err
}

func (r Report) printGoodput(w io.Writer, replicas int) {
	fmt.Fprint(w, "WORKLOAD")
	for _, x := range r[0].with(replicas) {
		fmt.Fprintf(w, "\t%s", x.Policy)
	}
	fmt.Fprintln(w, "\tKVCLUSTER'S RANGE\tOVER BEST RIVAL")
	logs, ratios := 0.0, 0.0
	for _, c := range r {
		fmt.Fprint(w, c.name())
		for _, x := range c.with(replicas) {
			fmt.Fprintf(w, "\t%s", formatLoad(x.goodput()))
		}
		if ratio, best := c.ratio(replicas); best != "" {
			ours := c.find(Kvcluster, replicas).Goodputs
			fmt.Fprintf(w, "\t%s to %s\t%.2f (%s)", formatLoad(slices.Min(ours)), formatLoad(slices.Max(ours)), ratio, best)
			logs, ratios = logs+math.Log(ratio), ratios+1
		}
		fmt.Fprintln(w)
	}
	if ratios > 1 {
		fmt.Fprintf(w, "Geometric mean over the best rival: %.2f\n", math.Exp(logs/ratios))
	}
}

// formatLoad keeps at least three significant digits.
func formatLoad(load float64) string {
	decimals := 1
	for limit := 10.0; load < limit && decimals < 4; limit /= 10 {
		decimals++
	}
	return strconv.FormatFloat(load, 'f', decimals, 64)
}
