package report

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// Print writes all rows as tables of the median, the lowest and the highest run.
func (r *Report) Print(w io.Writer) error {
	source := r.Trace
	if r.Generated {
		source = "generated"
	}
	fmt.Fprintln(w, r.Host)
	if fmt.Fprintf(w, "trace %s", source); r.List != "" {
		fmt.Fprintf(w, "; op list %s, checksum %#016x", r.List, uint64(r.Checksum))
	}
	fmt.Fprintln(w)
	if r.Quick {
		fmt.Fprintln(w, "short form: small inputs, no figures to quote")
	}
	for i := range r.Rows {
		row := &r.Rows[i]
		fmt.Fprintf(w, "\n%s: %s\n  %s; %d runs\n", row.Name, row.Title, row.Inputs, row.Repeat)
		for _, s := range row.Invalid {
			fmt.Fprintf(w, "  does not count: %s\n", s)
		}
		t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "  \tmedian\tlow..high\tunit")
		for j := range row.Measures {
			m := &row.Measures[j]
			if len(m.Runs) == 0 {
				fmt.Fprintf(t, "  %s\tnot measured\t\t\n", m.Title)
				continue
			}
			fmt.Fprintf(t, "  %s\t%s\t%s..%s\t%s\n", m.Title, m.show(m.Median), m.show(m.Min), m.show(m.Max), m.Unit)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	return nil
}

// show formats a value in the measure's unit.
func (m *Measure) show(v float64) string {
	if m.Scale != 0 {
		v /= m.Scale
	}
	if v >= 999.5 && v < 1e6 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}
