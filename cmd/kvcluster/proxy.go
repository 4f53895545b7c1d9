package main

import (
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/proxy"
)

// engineKeyFlag is shared by the commands that call an engine's HTTP API.
type engineKeyFlag struct {
	EngineKeyFile string `help:"File with the engines' API key, used to read their model lists and settings." type:"existingfile" placeholder:"FILE"`
}

func (f engineKeyFlag) engineKey() (string, error) {
	if f.EngineKeyFile == "" {
		return "", nil
	}
	raw, err := readLimited(f.EngineKeyFile, 1)
	if err != nil {
		return "", fmt.Errorf("%w: --engine-key-file: %w", errUsage, err)
	}
	words := strings.Fields(string(decodeText(raw)))
	if len(words) != 1 {
		return "", fmt.Errorf("%w: --engine-key-file %s has %d words; expected only the key", errUsage, f.EngineKeyFile, len(words))
	}
	return words[0], nil
}

type proxyCmd struct {
	Server          string        `help:"Comma-separated addresses of index nodes." default:"http://127.0.0.1:8090" short:"s"`
	Listen          string        `help:"HTTP listen address; port 0 picks a free port. The proxy does not authenticate its clients." default:"127.0.0.1:8080"`
	AddressFile     string        `help:"Write the HTTP address here once the port is open." type:"path"`
	Group           string        `help:"Routing group whose workers receive requests." default:"default" short:"g"`
	IndexTimeout    time.Duration `help:"Query the next node after this time. After twice this time, route by load." default:"250ms"`
	TokenizeTimeout time.Duration `help:"Route by load if tokenization takes longer." default:"2s"`
	Refresh         time.Duration `help:"Interval between reads of the worker list." default:"2s"`
	Drain           time.Duration `help:"Time for requests in flight to finish at shutdown." default:"30s"`
	engineKeyFlag
	credentialFlags
	httpsFlags
}

// Help shows the usual setup.
func (proxyCmd) Help() string {
	return `Serves /v1/chat/completions, /v1/completions, /v1/embeddings and /v1/models. Each request goes
to the worker and rank with the fewest uncached prompt tokens plus load. Only workers
registered with a serving URL receive requests.

Examples:
  kvcluster register http://10.0.0.7:8000
  kvcluster proxy
  kvcluster proxy --listen 0.0.0.0:8080 --server 10.0.0.1,10.0.0.2,10.0.0.3`
}

// Run serves until interrupted.
func (c *proxyCmd) Run(a *app) error {
	if min(c.IndexTimeout, c.TokenizeTimeout, c.Refresh, c.Drain) <= 0 {
		return fmt.Errorf("%w: --index-timeout, --tokenize-timeout, --refresh and --drain must be above 0", errUsage)
	}
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		return fmt.Errorf("%w: invalid --listen %q: expected host:port", errUsage, c.Listen)
	}
	key, err := c.engineKey()
	if err != nil {
		return err
	}
	index, err := c.clientOptions(0)
	if err != nil {
		return err
	}
	var files secrets
	https, err := c.serverTLS(&files)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	defer files.watch(a.log)()
	p, err := proxy.New(proxy.Config{
		IndexToken: index.Token, IndexTLS: index.TLS,
		Index: c.Server, Group: c.Group, EngineKey: key, IndexTimeout: c.IndexTimeout, TokenizeTimeout: c.TokenizeTimeout, Refresh: c.Refresh, Drain: c.Drain,
	}, a.log)
	if err != nil {
		return fmt.Errorf("%w: --server: %w", errUsage, err)
	}
	l, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return fmt.Errorf("%w; choose another address with --listen", err)
	}
	defer l.Close()
	if https != nil {
		l = tls.NewListener(l, https)
	} else if !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
		a.log.Warn("prompts and API keys cross the network unencrypted; set --tls-cert-file and --tls-key-file", "address", l.Addr().String())
	}
	if c.AddressFile != "" {
		if err := writeFileAtomic(c.AddressFile, l.Addr().String()); err != nil {
			return fmt.Errorf("write --address-file: %w", err)
		}
	}
	a.log.Info("proxy serving", "listen", l.Addr().String(), "index", c.Server, "version", version)
	return p.Serve(a.ctx, l)
}
