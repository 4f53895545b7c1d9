package goodput

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// Arm is a policy with a number of replicas, which is 0 for a formula.
type Arm struct {
	Policy   Policy `json:"policy"`
	Replicas int    `json:"replicas"`
}

func (a Arm) String() string {
	if a.Replicas == 0 {
		return string(a.Policy)
	}
	return fmt.Sprintf("%s/%d", a.Policy, a.Replicas)
}

// Measure names a figure of a situation, and bounds kvcluster's mean over the seeds. A bound of 0 is none.
type Measure struct {
	Variant string  `json:"variant,omitempty"`
	Name    string  `json:"measure"`
	AtLeast float64 `json:"at_least,omitempty"`
	AtMost  float64 `json:"at_most,omitempty"`
}

func (m Measure) target() string {
	switch {
	case m.AtLeast > 0:
		return fmt.Sprint("at least ", m.AtLeast)
	case m.AtMost > 0:
		return fmt.Sprint("at most ", m.AtMost)
	}
	return ""
}

// Figure holds one measure of a situation on one workload.
type Figure struct {
	Situation Situation `json:"situation"`
	Workload  string    `json:"workload"`
	Measure
	Samples []Sample `json:"samples"`
}

// Sample holds an arm's values, by seed.
type Sample struct {
	Arm
	Values []float64 `json:"values"`
}

func mean(values []float64) (m float64) {
	for _, v := range values {
		m += v / float64(len(values))
	}
	return m
}

// Figures is the report of situations, in their order.
type Figures []Figure

// With adds a figure, or appends its values to those of the same figure and arm.
func (figures Figures) With(added Figure) Figures {
	i := slices.IndexFunc(figures, func(f Figure) bool {
		return f.Situation == added.Situation && f.Workload == added.Workload && f.Measure == added.Measure
	})
	if i < 0 {
		return append(figures, added)
	}
	f := &figures[i]
	for _, sample := range added.Samples {
		if j := slices.IndexFunc(f.Samples, func(s Sample) bool { return s.Arm == sample.Arm }); j >= 0 {
			f.Samples[j].Values = append(f.Samples[j].Values, sample.Values...)
		} else {
			f.Samples = append(f.Samples, sample)
		}
	}
	return figures
}

func (f Figure) name() string { return strings.TrimSuffix(f.Workload+", "+f.Variant, ", ") }

// Check returns an error for each target that kvcluster misses.
func (figures Figures) Check() error {
	var errs []error
	for _, f := range figures {
		for _, s := range f.Samples {
			value := mean(s.Values)
			met := value >= f.AtLeast && (f.AtMost == 0 || value <= f.AtMost)
			if s.Policy == Kvcluster && !met {
				errs = append(errs, fmt.Errorf("%s, %s, replicas %d: %s is %s; expected %s", f.Situation, f.name(), s.Replicas, f.Name, formatFigure(value), f.target()))
			}
		}
	}
	return errors.Join(errs...)
}

// Print writes a table for each measure.
func (figures Figures) Print(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for i, first := range figures {
		sameTable := func(f Figure) bool { return f.Situation == first.Situation && f.Name == first.Name }
		if slices.ContainsFunc(figures[:i], sameTable) {
			continue
		}
		fmt.Fprintln(t, strings.TrimSuffix(fmt.Sprintf("\n%s: %s; %s", first.Situation, first.Name, first.target()), "; "))
		fmt.Fprint(t, "WORKLOAD")
		for _, s := range first.Samples {
			fmt.Fprintf(t, "\t%s", s.Arm)
		}
		fmt.Fprintln(t)
		for _, f := range figures[i:] {
			if !sameTable(f) {
				continue
			}
			fmt.Fprint(t, f.name())
			for _, s := range f.Samples {
				fmt.Fprintf(t, "\t%s", formatFigure(mean(s.Values)))
			}
			fmt.Fprintln(t)
		}
	}
	return t.Flush()
}

func formatFigure(value float64) string {
	if value < 1 {
		return fmt.Sprintf("%.3f", value)
	}
	return formatLoad(value)
}
