package main

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
)

// credentialFlags are shared by the commands that call a node.
type credentialFlags struct {
	TokenFile string `help:"File whose first token is sent to the nodes as the bearer token. It overrides --key-file." type:"existingfile" placeholder:"FILE"`
	KeyFile   string `help:"The cluster's key file, which yields the least token that this command needs. A node in this process uses it as serve does." type:"existingfile" placeholder:"FILE"`
	CAFile    string `help:"PEM certificates to trust for HTTPS to the nodes. Addresses without a scheme then use HTTPS." name:"ca-file" type:"existingfile" placeholder:"FILE"`

	role    auth.Role    // of the token that KeyFile yields
	ownNode bool         // KeyFile is for the node in this process, and may be a pipe that only that can read
	log     *slog.Logger // receives the errors of reloading the files
}

// AfterApply takes the role from the command's tag. The parser calls it.
func (f *credentialFlags) AfterApply(line *kong.Context, root *commands) (err error) {
	f.log = root.log
	f.ownNode = runsOwnNode(line)
	f.role, err = auth.ParseRole(line.Selected().Tag.Get("role"))
	return err
}

// noLog is for a file that is read only once.
var noLog = slog.New(slog.DiscardHandler)

func (f *credentialFlags) clientOptions(timeout time.Duration) (client.Options, error) {
	log := cmp.Or(f.log, noLog)
	token, tokenErr := auth.FileToken("--token-file", f.TokenFile, log)
	if f.TokenFile == "" && f.KeyFile != "" && !f.ownNode {
		token, tokenErr = auth.KeyToken(f.KeyFile, f.role, log)
	}
	trust, roots, trustErr := auth.TrustFile("--ca-file", f.CAFile, log)
	if err := errors.Join(tokenErr, trustErr); err != nil {
		return client.Options{}, fmt.Errorf("%w: %w", errUsage, err)
	}
	return client.Options{Timeout: timeout, Token: token, Role: f.role.String(), TLS: trust, RootCAs: roots}, nil
}
