package main

import (
	"crypto/tls"
	"fmt"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing"
)

type proxyCmd struct {
	Listen          string        `help:"HTTP listen address; port 0 picks a free port. A socket from systemd replaces it. The proxy does not authenticate its clients." default:"127.0.0.1:8080"`
	ResponseTimeout time.Duration `help:"End a request whose engine is silent for this long. Default: 10m for event streams, unlimited otherwise."`
	PublicMetrics   bool          `help:"Serve /metrics, which names the engines, to every client of --listen. Default: only to loopback, and not at all with --metrics-listen."`
	AllowRoute      []string      `help:"Also forward this route of the engines, such as /version, 'POST /v1/custom' or '/plugin/*'. It needs the engines' key. Repeatable." placeholder:"ROUTE"`
	routingFlags
	engineArgs
}

// Help shows the usual setup.
func (proxyCmd) Help() string {
	return `Serves the inference and tokenizing routes of vLLM and SGLang, such as /v1/chat/completions, and
/v1/models. Each request goes to the healthy rank where it costs the least time, given the rank's
cached tokens, its load and its measured speed.

` + enginesHelp + `

Examples:
  kvcluster proxy http://10.0.0.7:8000 http://10.0.0.8:8000
  kvcluster proxy http://10.0.0.7:8000 --listen 0.0.0.0:8080 --data /var/lib/kvcluster --host 10.0.0.1 --key-file cluster.key
  kvcluster proxy --listen 0.0.0.0:8080 --server 10.0.0.1,10.0.0.2,10.0.0.3 --token-file report.token`
}

// Run serves until interrupted.
func (c *proxyCmd) Run(a *app, line *kong.Context) (err error) {
	core, err := c.routingConfig(c.Engines)
	if err != nil {
		return err
	}
	if c.ResponseTimeout < 0 {
		return fmt.Errorf("%w: --response-timeout must be above 0", errUsage)
	}
	if err := routing.CheckRoutes(c.AllowRoute); err != nil {
		return fmt.Errorf("%w: --allow-route: %w", errUsage, err)
	}
	https, err := c.serverTLS(a.secrets)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	closeLog, err := c.openAccessLog(&core)
	if err != nil {
		return err
	}
	defer closeLog()
	stopTracing := startTracing(&core, "kvcluster-proxy", a.log)
	defer stopTracing()
	l, err := inheritedListener()
	if err != nil {
		return err
	}
	process, err := c.startRouter(a, line, &core, l, succession.Port{Flag: "--listen", Address: c.Listen}, c.metricsPort())
	if err != nil {
		return err
	}
	defer process.end(&err)
	if l == nil {
		l = process.Listener("--listen")
	}
	p, err := proxy.New(proxy.Config{
		Config: core, Drain: c.drainLimit(), Linger: proxy.DefaultLinger, ResponseTimeout: c.ResponseTimeout, Routes: c.AllowRoute,
		HideMetrics: c.MetricsListen != "" && !c.PublicMetrics, PublicMetrics: c.PublicMetrics,
	}, a.log)
	if err != nil {
		return fmt.Errorf("%w: --server: %w", errUsage, err)
	}
	if https != nil {
		l = tls.NewListener(l, https)
	} else if !isLoopback(l) {
		a.log.Warn("prompts and API keys cross the network unencrypted; set --tls-cert-file and --tls-key-file", "address", l.Addr().String())
	}
	stop, err := c.start(process, l, p.Monitoring())
	if err != nil {
		return err
	}
	defer stop()
	a.log.Info("proxy serving", "listen", l.Addr().String(), "index", core.Index, "version", version)
	return p.Serve(process.ctx, l)
}
