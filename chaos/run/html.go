package main

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

//go:embed report.html
var pageText string

var page = template.Must(template.New("report").Funcs(template.FuncMap{
	"seconds": seconds, "share": share, "timeline": timeline, "stalls": stalls,
	"ordinal": func(i int) int { return i + 1 },
}).Parse(pageText))

// WriteHTML writes a page that loads nothing else.
func (r runReport) WriteHTML(w io.Writer) error { return page.Execute(w, r) }

// A timeline is drawn in strips, so that a long run keeps its resolution. The x axis is in
// seconds times pixelsPerSecond.
const (
	stripLength     = 4 * time.Minute
	pixelsPerSecond = 5
	plotHeight      = 60
)

type strip struct {
	Faults     []band
	Bars       []bar
	Ticks      []mark
	Violations []mark
	Stalls     []band
}

type band struct {
	X, Width, Recovery float64
	Label, Title       string
	LabelY             int
}

type bar struct{ X, Y, Height float64 }

type mark struct {
	X    float64
	Text string
}

func pixels(d time.Duration) float64 { return float64(d.Milliseconds()*pixelsPerSecond/100) / 10 }

func timeline(v *check.Verdict) []strip {
	h := v.History
	total, marked := map[time.Duration]int{}, map[time.Duration]int{}
	for i := range h.Responses {
		if r := &h.Responses[i]; r.Ready {
			second := r.Sent.Truncate(time.Second)
			if total[second]++; !r.Unmarked() {
				marked[second]++
			}
		}
	}
	var strips []strip
	for from := time.Duration(0); from <= h.Duration; from += stripLength {
		var s strip
		to := from + stripLength
		for i, f := range v.Faults {
			if f.Settled >= from && f.Start < to {
				s.Faults = append(s.Faults, band{
					X: pixels(f.Start - from), Width: pixels(f.End - f.Start), Recovery: pixels(f.Settled - f.Start),
					Label: fmt.Sprint(i+1, " ", f.Kind), LabelY: -6 - 13*(i%2), Title: fmt.Sprint(f.Kind, " ", f.Targets, ": ", f.Evidence),
				})
			}
		}
		for at := from; at < to && at <= h.Duration; at += time.Second {
			if marked[at] > 0 {
				height := float64(max(plotHeight*marked[at]/total[at], 1))
				s.Bars = append(s.Bars, bar{pixels(at - from), plotHeight - height, height})
			}
			if at%(20*time.Second) == 0 {
				s.Ticks = append(s.Ticks, mark{pixels(at - from), fmt.Sprintf("%.0f s", at.Seconds())})
			}
		}
		for _, x := range v.Violations {
			if x.At >= from && x.At < to {
				s.Violations = append(s.Violations, mark{pixels(x.At - from), fmt.Sprint(x.Check, ": ", x.Text)})
			}
		}
		for _, stall := range h.Stalls {
			if stall.From >= from && stall.From < to && stall.To-stall.From >= 100*time.Millisecond {
				s.Stalls = append(s.Stalls, band{X: pixels(stall.From - from), Width: max(pixels(stall.To-stall.From), 1)})
			}
		}
		strips = append(strips, s)
	}
	return strips
}

func stalls(v *check.Verdict) string {
	var sum, longest time.Duration
	for _, s := range v.History.Stalls {
		sum, longest = sum+s.To-s.From, max(longest, s.To-s.From)
	}
	return fmt.Sprintf("Stalls took %s of the run; the longest lasted %d ms.", share(int(sum), int(v.History.Duration)), longest.Milliseconds())
}
