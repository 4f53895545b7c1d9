package node

import (
	"context"
	"fmt"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// methodReport passes a router's report to another node. Its request is the JSON body, compressed
// with S2 because it shares a connection with frames and queries.
const methodReport = "node.report"

// finalRepeats are the delays after which a router's last report is sent again. They end before
// the other nodes would consider the router vanished.
var finalRepeats = []time.Duration{3 * time.Second, 9 * time.Second}

// RelayReport implements server.Cluster.
func (b *clusterBackend) RelayReport(body []byte, final bool) {
	if len(b.m.Node().View().Members) < 2 {
		return
	}
	req := s2.Encode(nil, body)
	notify := func() { b.m.Notify(methodReport, req) }
	notify()
	if final {
		for _, delay := range finalRepeats {
			time.AfterFunc(delay, notify)
		}
	}
}

// CutOff implements server.Cluster.
func (b *clusterBackend) CutOff() bool {
	held, _ := b.m.Search().Lease()
	self, _ := b.m.Node().View().Member(b.cfg.Name)
	return !held || self.Stuck != "" // no node relays to a stuck one
}

// receiveReports passes the reports that other nodes relay to r.
func (b *clusterBackend) receiveReports(r *server.Router) {
	b.m.Handle(methodReport, func(_ context.Context, _ string, req []byte) ([]byte, error) {
		if size, err := s2.DecodedLen(req); err == nil && size > api.MaxReportBody {
			return nil, fmt.Errorf("a report of %d bytes exceeds the limit of %d", size, api.MaxReportBody)
		}
		body, err := s2.Decode(nil, req)
		if err != nil {
			return nil, fmt.Errorf("decompress report: %w", err)
		}
		return nil, r.AcceptReport(body)
	})
}
