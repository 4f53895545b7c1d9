package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"

	"github.com/kvcluster/kvcluster/cluster/node/keyring"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server"
)

// httpsFlags are shared by the commands that serve HTTP.
type httpsFlags struct {
	TLSCertFile string `help:"PEM certificate chain. With --tls-key-file, --listen serves only HTTPS." name:"tls-cert-file" type:"existingfile" placeholder:"FILE" group:"security"`
	TLSKeyFile  string `help:"PEM private key of --tls-cert-file." name:"tls-key-file" type:"existingfile" placeholder:"FILE" group:"security"`

	tlsPrefix string // of the flags' names in errors; "" = --tls
}

// serverTLS follows the files of the flags. It returns nil without them.
func (f *httpsFlags) serverTLS(files *auth.Files) (*tls.Config, error) {
	prefix, certFile, keyFile := cmp.Or(f.tlsPrefix, "--tls"), f.TLSCertFile, f.TLSKeyFile
	if certFile == "" && keyFile == "" {
		return nil, nil
	}
	if certFile == "" || keyFile == "" {
		return nil, fmt.Errorf("HTTPS needs both %s-cert-file and %[1]s-key-file", prefix)
	}
	current, err := files.Certificate(prefix+"-cert-file", certFile, prefix+"-key-file", keyFile)
	if err != nil {
		return nil, err
	}
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current(), nil }}, nil
}

// accessFlags protect a node.
type accessFlags struct {
	KeyFile  string `help:"The cluster's keys, one per line (16, 24 or 32 bytes as hex or base64). They secure all traffic between nodes, and yield the tokens. The first is used and all are accepted. A member beyond loopback needs it." type:"existingfile" placeholder:"FILE" group:"security"`
	Insecure bool   `help:"Admit every caller to the routes that no token file protects, and run beyond loopback without --key-file." group:"security"`
	httpsFlags
	QueryTokenFile    string   `help:"Further bearer tokens for queries, status and metrics, one per line. Every route except the probes then requires a token, also from loopback." type:"existingfile" placeholder:"FILE" group:"security"`
	ReportTokenFile   string   `help:"Further tokens for proxies and pickers, which may query and report. Reports and all changes then require a token, also from loopback." type:"existingfile" placeholder:"FILE" group:"security"`
	RegisterTokenFile string   `help:"Further tokens that may also register sources of events. Reports and all changes then require a token, also from loopback." type:"existingfile" placeholder:"FILE" group:"security"`
	RouteTokenFile    string   `help:"Further tokens that may also set serving URLs, and so decide who gets prompts. That then requires a token, also from loopback." type:"existingfile" placeholder:"FILE" group:"security"`
	AdminTokenFile    string   `help:"Further tokens that may use every route. Admin routes then require a token, also from loopback." type:"existingfile" placeholder:"FILE" group:"security"`
	AllowEngines      []string `help:"Addresses that registrations may name: CIDR networks, IP addresses, host names, *.suffix, ipc or bind. Default: all." placeholder:"ADDRESS" group:"security"`
	PeerTokenFile     string   `help:"File with the bearer token for --peers." type:"existingfile" placeholder:"FILE" group:"security"`
	PeerCAFile        string   `help:"PEM certificates to trust for --peers. Default: the system's." name:"peer-ca-file" type:"existingfile" placeholder:"FILE" group:"security"`
}

// access loads all files but the key's.
func (f *accessFlags) access(files *auth.Files) (a server.Access, err error) {
	a.Closed = !f.Insecure
	var errs [8]error
	a.TLS, errs[0] = f.serverTLS(files)
	a.Query, errs[1] = loadTokenSet(files, "--query-token-file", f.QueryTokenFile)
	a.Report, errs[2] = loadTokenSet(files, "--report-token-file", f.ReportTokenFile)
	a.Register, errs[3] = loadTokenSet(files, "--register-token-file", f.RegisterTokenFile)
	a.Route, errs[4] = loadTokenSet(files, "--route-token-file", f.RouteTokenFile)
	a.Admin, errs[5] = loadTokenSet(files, "--admin-token-file", f.AdminTokenFile)
	a.PeerRoots, errs[6] = files.Roots("--peer-ca-file", f.PeerCAFile)
	a.PeerToken, errs[7] = files.Token("--peer-token-file", f.PeerTokenFile)
	a.Files = files
	if len(f.AllowEngines) > 0 {
		if a.Engines, err = server.ParseAllowList(f.AllowEngines); err != nil {
			return a, fmt.Errorf("--allow-engines: %w", err)
		}
	}
	return a, errors.Join(errs[:]...)
}

// loadKeys follows a key file.
func loadKeys(files *auth.Files, path string, log *slog.Logger) (ring *keyring.Keyring, tokens *server.DerivedTokens, err error) {
	tokens = &server.DerivedTokens{}
	err = files.Load("--key-file", path, func(content []byte) error {
		keys, err := auth.ParseKeys(content)
		if err != nil {
			return err
		}
		tokens.Replace(keys)
		if ring != nil {
			return ring.Replace(keys)
		}
		ring, err = keyring.New(keys, log)
		return err
	})
	return ring, tokens, err
}

// loadTokenSet returns nil without a path. An empty file revokes every token of the file. It is still an error,
// because it prevents a start.
func loadTokenSet(files *auth.Files, flag, path string) (*server.TokenSet, error) {
	if path == "" {
		return nil, nil
	}
	set := &server.TokenSet{}
	return set, files.Load(flag, path, func(content []byte) error {
		tokens, err := auth.ParseTokens(content)
		if err != nil {
			return err
		}
		set.Replace(tokens)
		if len(tokens) == 0 {
			return auth.ErrNoToken
		}
		return nil
	})
}
