package main

import (
	"fmt"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/router/picker"
)

const maxFallbacks = 8

type pickerCmd struct {
	Listen       string        `help:"gRPC listen address for gateways; port 0 picks a free port. The picker does not authenticate them." default:"127.0.0.1:9002"`
	Plaintext    bool          `help:"Serve --listen without TLS. Default: TLS, self-signed unless --tls-cert-file is given."`
	HealthListen string        `help:"Also serve gRPC health at this address, without TLS." placeholder:"ADDRESS"`
	Fallbacks    int           `help:"Endpoints to list after the chosen one. Lists need Envoy's override_host policy, which Istio uses."`
	MaxStreams   int           `help:"Requests in progress beyond which new ones receive 429." default:"10000"`
	DrainDelay   time.Duration `help:"Time at shutdown in which readiness fails but new requests are still served. It ends when the next process takes the ports." default:"5s"`
	GatewayAuth  bool          `help:"The gateway authenticates every client. The picker then does not demand the engines' key for routes such as /tokenize."`
	routingFlags
	engineArgs
}

// Help shows the usual setup.
func (pickerCmd) Help() string {
	return `Implements the endpoint picker protocol of the Gateway API Inference Extension over Envoy's
ext_proc. It chooses engines as the proxy does. Any number of replicas may be active at once.

` + enginesHelp + `

Examples:
  kvcluster picker http://10.0.0.7:8000 http://10.0.0.8:8000
  kvcluster picker --listen 0.0.0.0:9002 --health-listen 0.0.0.0:9003 --server 10.0.0.1,10.0.0.2,10.0.0.3 --token-file report.token`
}

// Run serves until interrupted.
func (c *pickerCmd) Run(a *app, line *kong.Context) (err error) {
	cfg := picker.Defaults(c.Server)
	cfg.Fallbacks, cfg.MaxStreams, cfg.DrainDelay, cfg.Drain = c.Fallbacks, c.MaxStreams, c.DrainDelay, c.drainLimit()
	cfg.GatewayAuth = c.GatewayAuth
	if cfg.Config, err = c.routingConfig(c.Engines); err != nil {
		return err
	}
	switch {
	case c.Fallbacks < 0 || c.Fallbacks > maxFallbacks:
		return fmt.Errorf("%w: invalid --fallbacks %d: expected 0 to %d", errUsage, c.Fallbacks, maxFallbacks)
	case c.MaxStreams < 1 || c.DrainDelay < 0:
		return fmt.Errorf("%w: --max-streams must be above 0, and --drain-delay at least 0", errUsage)
	case c.Plaintext && c.TLSCertFile+c.TLSKeyFile != "":
		return fmt.Errorf("%w: give either --plaintext or a certificate, not both", errUsage)
	}
	if cfg.TLS, err = c.serverTLS(a.secrets); err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if cfg.TLS == nil && !c.Plaintext {
		if cfg.TLS, err = picker.SelfSigned(); err != nil {
			return fmt.Errorf("create a self-signed certificate: %w", err)
		}
	}
	closeLog, err := c.openAccessLog(&cfg.Config)
	if err != nil {
		return err
	}
	defer closeLog()
	stopTracing := startTracing(&cfg.Config, "kvcluster-picker", a.log)
	defer stopTracing()
	process, err := c.startRouter(a, line, &cfg.Config, nil,
		succession.Port{Flag: "--listen", Address: c.Listen}, succession.Port{Flag: "--health-listen", Address: c.HealthListen}, c.metricsPort())
	if err != nil {
		return err
	}
	defer process.end(&err)
	cfg.Replaced = process.Replaced()
	server, err := picker.New(cfg, a.log)
	if err != nil {
		return fmt.Errorf("%w: --server: %w", errUsage, err)
	}
	l := process.Listener("--listen")
	if c.Plaintext && !isLoopback(l) {
		a.log.Warn("prompts and API keys cross the network unencrypted; omit --plaintext", "address", l.Addr().String())
	}
	stop, err := c.start(process, l, server.Monitoring())
	if err != nil {
		return err
	}
	defer stop()
	a.log.Info("picker serving", "listen", l.Addr().String(), "tls", cfg.TLS != nil, "index", cfg.Index, "version", version)
	return server.Serve(process.ctx, l, process.Listener("--health-listen"))
}
