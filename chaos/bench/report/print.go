package report

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// Print writes all rows as tables of the median, the lowest and the highest run.
func (r *Report) Print(w io.Writer) error {
	fmt.Fprintln(w, r.Host)
	if fmt.Fprintf(w, "trace %s", cmp.Or(r.Trace, "generated")); r.List != "" {
		fmt.Fprintf(w, "; op list %s, checksum %#016x", r.List, uint64(r.Checksum))
	}
	fmt.Fprintln(w)
	if r.Quick {
		fmt.Fprintln(w, "short form: small inputs, no figures to quote")
	}
	for i := range r.Rows {
		row := &r.Rows[i]
		if row.Table != "" {
			continue
		}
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
	return r.printTables(w)
}

// printTables writes the rows that are lines of a table.
func (r *Report) printTables(w io.Writer) error {
	for rows := r.Rows; len(rows) > 0; {
		n := 1
		for n < len(rows) && rows[n].Table == rows[0].Table {
			n++
		}
		if rows[0].Table != "" {
			if err := printTable(w, rows[:n]); err != nil {
				return err
			}
		}
		rows = rows[n:]
	}
	return nil
}

// printTable gives a column to each measure, in the order of the row that has the most.
func printTable(w io.Writer, rows []RowReport) error {
	widest := slices.MaxFunc(rows, func(a, b RowReport) int { return len(a.Measures) - len(b.Measures) })
	columns := slices.Clone(widest.Measures)
	for _, row := range rows {
		for _, m := range row.Measures {
			if !slices.ContainsFunc(columns, func(c MeasureReport) bool { return c.Key == m.Key }) {
				columns = append(columns, m)
			}
		}
	}
	fmt.Fprintf(w, "\n%s\n  %s; median (low..high) of %d runs\n", widest.Table, widest.Inputs, widest.Repeat)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, strings.Repeat("\t", strings.Count(widest.Title, "\t")))
	for _, column := range columns {
		fmt.Fprintf(t, "\t%s", strings.TrimSuffix(column.Title+", "+column.Unit, ", "))
	}
	for _, row := range rows {
		fmt.Fprint(t, "\n  ", row.Title)
		for _, column := range columns {
			fmt.Fprint(t, "\t", row.cell(column.Key))
		}
	}
	fmt.Fprintln(t)
	for _, row := range rows {
		for _, reason := range row.Invalid {
			fmt.Fprintf(t, "  %s does not count: %s\n", row.Name, reason)
		}
	}
	return t.Flush()
}

func (r *RowReport) cell(key string) string {
	i := slices.IndexFunc(r.Measures, func(m MeasureReport) bool { return m.Key == key && len(m.Runs) > 0 })
	if i < 0 {
		return "-"
	}
	m := &r.Measures[i]
	if m.MedianOnly || m.Min == m.Max {
		return m.show(m.Median)
	}
	return fmt.Sprintf("%s (%s..%s)", m.show(m.Median), m.show(m.Min), m.show(m.Max))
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
