package report

import (
	"fmt"
	"strings"
)

// Finding is a figure, and whether it fails its check.
type Finding struct {
	Check, Text string
	Failed      bool
}

// Findings are the results of a run that checks limits.
type Findings []Finding

// Add records the result of a check. A figure without a limit is always ok.
func (f *Findings) Add(check string, ok bool, format string, args ...any) {
	*f = append(*f, Finding{check, fmt.Sprintf(format, args...), !ok})
}

// Failures lists the names of the failed checks; "" = none.
func (f Findings) Failures() string {
	var checks []string
	for _, finding := range f {
		if finding.Failed {
			checks = append(checks, finding.Check)
		}
	}
	return strings.Join(checks, ", ")
}

// Lines returns one line for each finding.
func (f Findings) Lines() (text string) {
	for _, finding := range f {
		text += fmt.Sprintf("  %-4s %-10s %s\n", map[bool]string{true: "FAIL"}[finding.Failed], finding.Check, finding.Text)
	}
	return text
}
