package main

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/kvcluster/kvcluster/router/auth"
)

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
	token, err := auth.KeyToken(c.KeyFile, role, noLog)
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
