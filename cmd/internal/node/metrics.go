package node

import (
	"sync"

	gometrics "github.com/hashicorp/go-metrics"
	gometricsprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"
)

// libraryMetrics returns the collector of the Raft and memberlist libraries. They report to
// one sink per process, which must exist before they start.
var libraryMetrics = sync.OnceValues(func() (prometheus.Collector, error) {
	// Expiration stays zero: an expired counter would restart from zero.
	sink, err := gometricsprom.NewPrometheusSinkFrom(gometricsprom.PrometheusOpts{Registerer: prometheus.NewRegistry()})
	if err != nil {
		return nil, err
	}
	cfg := gometrics.DefaultConfig("kvcluster")
	cfg.EnableHostname, cfg.EnableRuntimeMetrics = false, false
	_, err = gometrics.NewGlobal(cfg, sink)
	return sink, err
})
