package deploy

import (
	"fmt"
	"regexp"
	"strings"
)

var (
	histogramSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)
	libraryMetric   = regexp.MustCompile(`^kvcluster_(raft|memberlist)_`)
)

// checkMetricsPage checks that the generator of the reference has missed no exported metric or label.
func checkMetricsPage(f files, b *binary) (errs []error) {
	rows := map[string]string{}
	for line := range strings.Lines(f["../docs/metrics.md"]) {
		if cells := strings.Split(line, "|"); len(cells) > 3 {
			rows[strings.Trim(cells[1], " `")] = strings.Replace(cells[3], "*rank*", "instance_id, dp_rank, model, routing_group", 1)
		}
	}
	for _, sample := range b.samples {
		m := selector.FindStringSubmatch(sample)
		if m == nil || libraryMetric.MatchString(sample) {
			continue
		}
		labels, listed := rows[m[1]]
		if !listed {
			labels, listed = rows[histogramSuffix.ReplaceAllString(m[1], "")]
		}
		for _, label := range matcher.FindAllStringSubmatch(m[2], -1) {
			listed = listed && (label[1] == "le" || strings.Contains(labels, label[1]))
		}
		if !listed {
			errs = append(errs, fmt.Errorf("%s is missing; regenerate the page, or extend ../metrics_test.go", sample))
		}
	}
	return errs
}
