package routing

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const (
	// reportTimeout applies to each node, and to the final report as a whole.
	reportTimeout = 2 * time.Second
	// minReportGap is the least time between two reports. An ejection causes an extra report.
	minReportGap = 500 * time.Millisecond
	// After a node has refused a report, reports pause for an interval that doubles up to maxReportPause.
	// Otherwise the refusals would fill the node's log.
	maxReportPause = 2 * time.Minute
	// quietReports is the number of reports that must succeed in a row before the same failure is logged again.
	quietReports = 150
)

// reporter sends the core's reports to the index. It belongs to one goroutine.
type reporter struct {
	core *Core
	head api.RouterReport // identifies the router and numbers its reports

	known       bool          // a node has accepted a report
	pause       time.Duration // 0 unless the last report was refused
	pausedUntil time.Time
	logged      string // the last failure in the log
	successes   int    // since the last failure
}

// Report sends reports to the index until stop is called, which sends a final report. The kind and the listen
// address describe the front end. Call this stop before the stop function of Core.Start.
func (c *Core) Report(kind string, listen net.Addr) (stop func()) {
	host, _ := os.Hostname() // the port alone is still a name
	r := &reporter{core: c, head: api.RouterReport{
		Name:    clip(cmp.Or(c.cfg.Name, defaultName(host, listen))),
		Kind:    kind,
		Group:   c.cfg.Group,
		Version: clip(c.cfg.Version),
		Boot:    rand.Uint64(),
	}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.run(ctx)
	}()
	c.activity.stopReports = func() {
		cancel()
		<-done
	}
	return c.activity.stopReports
}

// defaultName differs between the routers of one host, and survives a restart on the same address.
func defaultName(host string, listen net.Addr) string {
	at, err := netip.ParseAddrPort(listen.String())
	if err == nil && (at.Addr().IsUnspecified() || at.Addr() == netip.AddrFrom4([4]byte{127, 0, 0, 1})) {
		return host + ":" + strconv.Itoa(int(at.Port()))
	}
	return host + "/" + listen.String()
}

func (r *reporter) run(ctx context.Context) {
	defer r.core.reports.Close()
	ticker := time.NewTicker(api.ReportInterval)
	defer ticker.Stop()
	for await(ctx, nil, minReportGap) {
		r.send(ctx)
		select {
		case <-ctx.Done():
		case <-ticker.C:
		case <-r.core.ejected:
		}
	}
	if r.known || r.head.Number > 0 && r.logged == "" { // the first report may have arrived although stop interrupted it
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
		defer cancel()
		r.head.Final = true
		r.pausedUntil = time.Time{}
		r.send(last)
	}
}

// send sends the next report. The counts of a failed report are never sent again, because the report may have
// arrived after all.
func (r *reporter) send(ctx context.Context) {
	r.head.Number++
	report := r.core.nextReport(r.head)
	if time.Now().Before(r.pausedUntil) {
		return
	}
	switch err := r.core.reports.Report(ctx, report); {
	case err == nil:
		r.succeeded()
	case ctx.Err() == nil:
		r.failed(err)
	}
}

func (r *reporter) succeeded() {
	r.pause = 0
	r.known = true
	r.successes++
	if r.successes == quietReports {
		r.logged = ""
	}
}

func (r *reporter) failed(err error) {
	message := "cannot report to the index; routing is unaffected"
	refused := false
	if e, ok := errors.AsType[*client.Error](err); ok {
		if e.Status == http.StatusUnauthorized || e.Status == http.StatusForbidden {
			message = "the index refuses this router's reports, so status and the dashboard lack it; " +
				"put a token with the report role, or a higher one, in --token-file"
		}
		refused = e.Status < http.StatusInternalServerError
	}
	if refused {
		r.pause = min(max(2*r.pause, api.ReportInterval), maxReportPause)
		r.pausedUntil = time.Now().Add(r.pause)
	}
	r.successes = 0
	if message != r.logged {
		r.logged = message
		r.core.log.Warn(message, "error", err)
	}
}

// nextReport completes a report with the traffic since the last one, and the present load and health.
func (c *Core) nextReport(report api.RouterReport) *api.RouterReport {
	total, ranks, rows := c.scheduler.Snapshot(true)
	report.Counts = total
	report.Ranks = uint32(ranks)
	report.Engines = rows
	report.Clients = c.takeClients()
	report.Secrets = c.cfg.Secrets.Faults()
	for i, row := range rows {
		rows[i].OutDetail = clip(row.OutDetail)
		if row.Out == api.OutDraining {
			report.RanksDrained++
		} else if row.Out != "" {
			report.RanksOut++
		}
	}
	if report.RanksDrained > 0 {
		c.countConversations(rows)
	}
	c.reportStatic(&report)
	models, modelBytes := c.models.take()
	report.Models = models
	queues, queueBytes := c.waits.take()
	report.Queues = queues
	report.Engines = fitReport(report.Engines, api.MaxReportBody-modelBytes-queueBytes)
	return &report
}

// countConversations completes the rows of draining ranks.
func (c *Core) countConversations(rows []api.EngineReport) {
	counts := map[uint64]uint32{}
	for _, row := range rows {
		if row.Out == api.OutDraining {
			counts[policy.RankID(row.Instance, row.Rank)] = 0
		}
	}
	c.scorer.CountConversations(time.Now(), counts)
	for i, row := range rows {
		rows[i].Conversations = counts[policy.RankID(row.Instance, row.Rank)]
	}
}

// fitReport drops rows until a node accepts their number, and they fit into a body of the given bytes. The rows of
// ranks without a fault are dropped first.
func fitReport(rows []api.EngineReport, bytes int) []api.EngineReport {
	if rowsThatFit(rows, bytes) == len(rows) {
		return rows
	}
	healthy := func(e api.EngineReport) int {
		if e.Out == "" || e.Out == api.OutDraining {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(rows, func(a, b api.EngineReport) int { return healthy(a) - healthy(b) })
	return rows[:rowsThatFit(rows, bytes)]
}

func rowsThatFit(rows []api.EngineReport, bytes int) int {
	// Upper bounds of the JSON.
	const (
		headBytes   = 64 << 10 // all but the rows, the models and the queues
		rowBytes    = 480      // a row without texts and buckets
		bucketBytes = 7
	)
	left := bytes - headBytes
	for i := range rows {
		e := &rows[i]
		left -= rowBytes + bucketBytes*len(e.FirstTokens) + escapedSize(e.Instance) + escapedSize(e.OutDetail) + escapedSize(e.UnindexedReason)
		if left < 0 || i == api.MaxReportEngines {
			return i
		}
	}
	return len(rows)
}

// escapedSize is an upper bound for the size of a text in JSON.
func escapedSize(s string) int {
	n := len(s)
	for _, c := range []byte(s) {
		if mayBeEscaped(c) {
			n += len(`\u0000`) - 1
		}
	}
	return n
}

func mayBeEscaped(c byte) bool {
	switch c {
	case '"', '\\', '<', '>', '&':
		return true
	}
	return c < ' ' || c > '~'
}

// clip shortens a text to the limit of a report, as valid UTF-8.
func clip(s string) string { return clipTo(s, api.MaxReportText) }

func clipTo(s string, bytes int) string { return strings.ToValidUTF8(s[:min(len(s), bytes)], "") }
