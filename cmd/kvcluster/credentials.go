package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
)

// credentialFlags are shared by the commands that call a node.
type credentialFlags struct {
	TokenFile string `help:"File whose first token is sent to the nodes as the bearer token. It overrides --key-file." type:"existingfile" placeholder:"FILE"`
	KeyFile   string `help:"The cluster's key file, which yields the least token that this command needs. A node in this process uses it as serve does." type:"path" placeholder:"FILE"`
	CAFile    string `help:"PEM certificates to trust for HTTPS to the nodes. Addresses without a scheme then use HTTPS." name:"ca-file" type:"existingfile" placeholder:"FILE"`

	role    auth.Role   // of the token that KeyFile yields
	ownNode bool        // KeyFile is for the node in this process, and may be a pipe that only that can read
	files   *auth.Files // keeps the files current; nil = they are read once
}

// AfterApply takes the role from the command's tag. The parser calls it.
func (f *credentialFlags) AfterApply(line *kong.Context, root *commands) (err error) {
	f.files = &root.secrets
	f.ownNode = runsOwnNode(line)
	f.role, err = auth.ParseRole(line.Selected().Tag.Get("role"))
	return err
}

func (f *credentialFlags) clientOptions(timeout time.Duration) (client.Options, error) {
	files := cmp.Or(f.files, &auth.Files{})
	token, tokenErr := files.Token("--token-file", f.TokenFile)
	if f.TokenFile == "" && f.KeyFile != "" && !f.ownNode {
		token, tokenErr = files.KeyToken(f.KeyFile, f.role)
	}
	roots, trustErr := files.Roots("--ca-file", f.CAFile)
	if err := errors.Join(tokenErr, trustErr); err != nil {
		return client.Options{}, fmt.Errorf("%w: %w", errUsage, err)
	}
	options := client.Options{Timeout: timeout, Token: token, Role: f.role.String(), RootCAs: roots}
	if roots != nil {
		options.TLS = &tls.Config{RootCAs: roots()}
	}
	return options, nil
}

type tokenCmd struct {
	Role    string `arg:"" help:"query, report, register, route or admin. Each includes those before it."`
	KeyFile string `help:"The cluster's key file. Default: the key that a node without one has generated for this user." type:"existingfile" placeholder:"FILE"`
	Output  string `help:"Write the token to this file, which its owner and group can read." type:"path" placeholder:"FILE" short:"o"`
}

// Help says who needs which role.
func (tokenCmd) Help() string {
	return `Every node that has the key accepts the token, until that key is removed from its --key-file.

  query      gateways, llm-d's plugin and the dashboard
  report     proxies and pickers
  register   sources of events, and Dynamo's query servers
  route      whatever sets serving URLs: register URL, discover, and a router with engine URLs
  admin      leave, remove, replicas and snapshot

Examples:
  kvcluster token query --key-file cluster.key
  kvcluster token report --key-file cluster.key --output proxy.token`
}

// Run prints the token of the file's first key.
func (c *tokenCmd) Run(a *app) error {
	role, err := auth.ParseRole(c.Role)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.KeyFile == "" {
		if c.KeyFile, err = generatedKeyPath(); err == nil {
			_, err = os.Stat(c.KeyFile)
		}
		if err != nil {
			return fmt.Errorf("%w: give the cluster's --key-file; no node has generated a key for this user: %w", errUsage, err)
		}
	}
	token, err := a.secrets.KeyToken(c.KeyFile, role)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if c.Output != "" && c.Output != "-" {
		return writeFileAtomic(c.Output, token()+"\n", 0o640)
	}
	_, err = fmt.Fprintln(a.stdout, token())
	return err
}

func generatedKeyPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "kvcluster", "key"), err
}

// generatedKeyFile returns the key file of a node that serves beyond loopback without --key-file. The key is kept,
// so that tokens outlast a restart, and a user's nodes share it. Without a file, the node still refuses callers.
func generatedKeyFile(log *slog.Logger) string {
	path, err := generatedKeyPath()
	if err == nil {
		err = auth.CreateKeyFile(path)
	}
	if err != nil {
		log.Warn("cannot generate a key, so only token files admit callers beyond loopback; set --key-file", "error", err)
		return ""
	}
	log.Info("callers beyond loopback need a token; kvcluster token ROLE prints one from this generated key", "key_file", path)
	return path
}
