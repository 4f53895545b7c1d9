// Command kvcluster runs and operates a sharded index of LLM KV caches.
//
// run parses the command line with kong. A flag overrides the environment, which overrides the --config file.
// Each subcommand is a struct whose fields are its flags and whose Run method receives an app. serve and join
// run a node through cluster/node. The operator commands call a node's HTTP API through router/client.
// Package auth reads the secret files, and package workerfile the files of export and import.
// exitCode maps the error of Run to the exit code.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"reflect"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
)

// Exit codes, for scripts.
const (
	exitOK       = 0
	exitFailed   = 1 // the command ran and failed
	exitUsage    = 2 // the command line, environment or file is wrong
	exitNotFound = 3 // the requested worker, model or member does not exist
	exitNoServer = 4 // no node responds at the given address
)

// commands is the whole command line. A command that calls a node has the role that it needs as a tag.
// One with the tag server runs as a service, and never waits for its log.
type commands struct {
	Config  string `help:"YAML file with flag names as keys. Flags and environment variables override it." type:"path" placeholder:"FILE" short:"c"`
	Verbose bool   `help:"Log debug messages." short:"v"`
	LogJSON bool   `help:"Log as JSON lines instead of text." name:"log-json"`

	Demo   demoCmd   `cmd:"" section:"to run kvcluster" help:"Run a cluster and mock workers feeding it, and watch them."`
	Serve  serveCmd  `cmd:"" server:"" section:"to run kvcluster" help:"Run a node: ingest engine events, index them, answer queries."`
	Join   joinCmd   `cmd:"" server:"" section:"to run kvcluster" help:"Run a node and join an existing cluster through any member."`
	Proxy  proxyCmd  `cmd:"" server:"" role:"report" section:"to run kvcluster" help:"Route OpenAI and Anthropic API requests to the workers that cache their prompts."`
	Picker pickerCmd `cmd:"" server:"" role:"report" section:"to run kvcluster" help:"Serve the same routing to a gateway, as an Envoy endpoint picker."`
	Dynamo dynamoCmd `cmd:"" server:"" role:"register" section:"to run kvcluster" help:"Take the place of NVIDIA Dynamo's served indexer."`
	Switch switchCmd `cmd:"" section:"to run kvcluster" help:"Move the queries of a live Dynamo deployment to kvcluster, or back."`

	Status  statusCmd  `cmd:"" role:"query" section:"to inspect it" help:"Show the health, and each problem with its remedy."`
	Top     topCmd     `cmd:"" role:"query" section:"to inspect it" help:"Watch status live: events, blocks, lag, busiest workers."`
	Misses  missesCmd  `cmd:"" role:"query" section:"to inspect it" help:"Say why prompts miss the caches, and what more memory would gain."`
	Members membersCmd `cmd:"" role:"query" section:"to inspect it" help:"List the nodes of the cluster."`
	Shards  shardsCmd  `cmd:"" role:"query" section:"to inspect it" help:"Show the shard map and moves in progress."`
	Workers workersCmd `cmd:"" role:"query" section:"to inspect it" help:"List workers and the state of their streams."`
	Query   queryCmd   `cmd:"" role:"query" section:"to inspect it" help:"Ask how many leading tokens of a prompt every worker holds."`
	Version versionCmd `cmd:"" section:"to inspect it" help:"Print the version."`

	Register   registerCmd   `cmd:"" role:"route" section:"for workers" help:"Register a worker's event stream."`
	Unregister unregisterCmd `cmd:"" role:"route" section:"for workers" help:"Unregister a worker or one of its ranks."`
	Drain      drainCmd      `cmd:"" role:"route" section:"for workers" help:"Stop routing requests to a worker, and keep its blocks."`
	Discover   discoverCmd   `cmd:"" server:"" role:"route" section:"for workers" help:"Register Kubernetes engine pods by label, and unregister deleted ones."`
	Export     exportCmd     `cmd:"" role:"query" section:"for workers" help:"Write the worker registrations to a file."`
	Import     importCmd     `cmd:"" role:"route" section:"for workers" help:"Register the workers of an exported file."`

	Leave    leaveCmd    `cmd:"" role:"admin" section:"for the cluster" help:"Move a live node's partitions and streams to other nodes, then remove it."`
	Remove   removeCmd   `cmd:"" role:"admin" section:"for the cluster" help:"Remove a dead node from the cluster."`
	Replicas replicasCmd `cmd:"" role:"query" section:"for the cluster" help:"Show or change the replication factor."`
	Snapshot snapshotCmd `cmd:"" role:"admin" section:"for the cluster" help:"Write a node's index snapshot to disk."`
	Token    tokenCmd    `cmd:"" section:"for the cluster" help:"Print the bearer token of a role."`
	Recover  recoverCmd  `cmd:"" section:"for the cluster" help:"Rebuild a cluster from one stopped node after a quorum of disks is lost."`

	Mock   mockCmd   `cmd:"" role:"register" section:"for tests" help:"Run mock inference workers that publish real event streams."`
	Replay replayCmd `cmd:"" role:"register" section:"for tests" help:"Publish a recorded stream of event batches, or record one."`
	Bench  benchCmd  `cmd:"" section:"for tests" help:"Run benchmarks with checked results."`

	stderr  io.Writer
	queue   *bounded.Queue // is stderr for a server, and otherwise nil
	file    *fileResolver  // of --config, or nil
	log     *slog.Logger
	secrets auth.Files
}

// AfterApply creates the log. The parser calls it before the hooks of the selected command.
func (c *commands) AfterApply(line *kong.Context) error {
	if file, ok := c.stderr.(*os.File); ok && line.Selected() != nil && line.Selected().Tag.Has("server") {
		c.queue = queueStderr(file, func(lines uint64) {
			c.log.Warn("lines of this log were dropped, because its disk or its reader stalled", "lines", lines)
		})
		c.stderr = c.queue
	}
	c.log = newLogger(cmp.Or(c.stderr, io.Discard), c.Verbose, c.LogJSON)
	return nil
}

// app is the environment that every command's Run receives. It is immutable.
type app struct {
	ctx     context.Context
	stdout  io.Writer
	stderr  io.Writer
	log     *slog.Logger
	secrets *auth.Files // reloaded while the command runs
}

// gcPercent replaces the runtime's default of 100. Blocks live outside the Go heap, so
// the heap is tiny and a collection would come with every few megabytes of garbage
// (the row big of `kvbench index`). GOGC in the environment wins.
const gcPercent = 400

func main() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	ctx := signals()
	go resources.LimitHeap(ctx)
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run parses args and runs the command; it returns the exit code. It is main
// without the process, for tests.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	c := commands{stderr: stderr}
	code := -1
	switch {
	case len(args) == 0:
		args = []string{"--help"}
	case args[0] == "help":
		args = slices.Concat(args[1:], []string{"--help"})
	case args[0] == "--version":
		args = []string{"version"}
	}
	args = joinNegatives(args)
	dropEmpty()
	parser, err := newParser(&c, kong.Writers(stdout, stderr), kong.Exit(func(n int) { code = n }))
	if err != nil {
		fmt.Fprintln(stderr, "kvcluster: the command line is defined wrongly:", err)
		return exitFailed
	}
	if err := refuseOneDash(parser.Model, args); err != nil {
		fmt.Fprintln(stderr, "kvcluster:", err)
		return exitUsage
	}
	kctx, err := parser.Parse(args)
	if code >= 0 { // --help has been printed
		return code
	}
	if err == nil {
		err = combinePairs(kctx, c.file)
	}
	if err == nil {
		err = refuseIgnoredGuards(kctx, c.file)
	}
	if err == nil {
		err = dropFilesOfNodes(c.log, kctx, c.file)
	}
	if err != nil {
		fmt.Fprintln(stderr, "kvcluster:", err)
		fmt.Fprintln(stderr, "Try: kvcluster", helpFor(err))
		return exitUsage
	}
	if c.queue != nil {
		defer c.queue.Flush()
	}
	if survivesHangup(kctx) {
		signal.Ignore(syscall.SIGHUP)
	}
	if needsLauncher(kctx) {
		return runLauncher(ctx, c.stderr)
	}
	if !isRouter(kctx) { // a router first waits for its predecessor's node
		succession.ReportStart()
	}
	a := &app{ctx: ctx, stdout: stdout, stderr: c.stderr, log: c.log, secrets: &c.secrets}
	defer a.secrets.Watch(a.log)()
	warnIgnored(a.log, kctx, c.file)
	warnHiddenCharacters(a.log, kctx)
	err = kctx.Run(a)
	if ctx.Err() != nil && strings.HasPrefix(kctx.Command(), "bench ") {
		fmt.Fprintln(stderr, "kvcluster: the benchmark was interrupted; any results are incomplete")
		return exitFailed
	}
	if err == nil || errors.Is(err, context.Canceled) && ctx.Err() != nil {
		return exitOK
	}
	if exitCode(err) == exitNoServer {
		err = fmt.Errorf("%w; see --server and --timeout", err)
	}
	fmt.Fprintln(a.stderr, "kvcluster:", err)
	return exitCode(err)
}

func newParser(c *commands, options ...kong.Option) (*kong.Kong, error) {
	return kong.New(c, slices.Concat(pathMappers, options, []kong.Option{
		kong.Name("kvcluster"),
		kong.Bind(c),
		kong.Description("A sharded index of LLM KV caches: which worker already holds how much of a prompt.\n\n" +
			"Start with: kvcluster demo\n\nWith engines of your own: kvcluster proxy URL..., then status\n\n" +
			"Exit codes: 0 done, 1 failed, 2 invalid usage, 3 not found, 4 no node answers"),
		kong.UsageOnError(),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true}),
		kong.DefaultEnvars("KVCLUSTER"),
		kong.PostBuild(groupCommands),
		kong.PostBuild(onlyNodesByEnvironment),
	})...)
}

// groupCommands lists the commands under their sections in the help. Kong's own group tag would also apply to their flags.
func groupCommands(k *kong.Kong) error {
	for _, c := range k.Model.Children {
		section := c.Tag.Get("section")
		c.Group = &kong.Group{Key: section, Title: "Commands " + section + ":"}
	}
	return nil
}

var pathMappers = []kong.Option{
	kong.NamedMapper("path", kong.MapperFunc(decodePath)),
	kong.NamedMapper("existingfile", kong.MapperFunc(decodeExistingFile)),
}

// onlyNodesByEnvironment restricts environment variables to long-lived settings: the flags of serve and join,
// and the connection flags of the other commands. One-off arguments, such as remove --force, must not come
// from the environment.
func onlyNodesByEnvironment(k *kong.Kong) error {
	for _, c := range k.Model.Leaves(false) {
		if c.Name == "serve" || c.Name == "join" {
			continue
		}
		for _, f := range c.Flags {
			if !slices.Contains([]string{"server", "timeout", "token-file", "key-file", "ca-file"}, f.Name) {
				f.Envs, f.Tag.Envs = nil, nil
			}
		}
	}
	return nil
}

// decodePath makes a path absolute. An empty path stays empty, so that KVCLUSTER_DATA= means no data
// directory and not the working directory.
func decodePath(ctx *kong.DecodeContext, target reflect.Value) error {
	var path string
	if err := ctx.Scan.PopValueInto("path", &path); err != nil {
		return err
	}
	if path != "" && path != "-" {
		path = kong.ExpandPath(path)
	}
	target.SetString(path)
	return nil
}

// decodeExistingFile is decodePath for a file that must exist.
func decodeExistingFile(ctx *kong.DecodeContext, target reflect.Value) error {
	if err := decodePath(ctx, target); err != nil {
		return err
	}
	path := target.String()
	if path == "" || path == "-" {
		return nil
	}
	st, err := os.Stat(path)
	switch {
	case err != nil:
		return err
	case st.IsDir():
		return fmt.Errorf("%s is a directory", path)
	}
	return nil
}

// dropEmpty unsets the KVCLUSTER_ variables that are empty. Compose files and systemd units leave them that
// way to mean "not set".
func dropEmpty() {
	for _, v := range os.Environ() {
		if name, value, _ := strings.Cut(v, "="); value == "" && strings.HasPrefix(name, "KVCLUSTER_") {
			_ = os.Unsetenv(name) // fails only for names that cannot be in the environment
		}
	}
}

// joinNegatives rewrites "--flag -1" as "--flag=-1", because the parser treats a word that begins with a dash
// as a flag.
func joinNegatives(args []string) []string {
	var out []string
	for i := 0; i < len(args); i++ {
		a := args[i]
		if a == "--" {
			return append(out, args[i:]...)
		}
		if i+1 < len(args) && strings.HasPrefix(a, "--") && !strings.Contains(a, "=") && negative.MatchString(args[i+1]) {
			a += "=" + args[i+1]
			i++
		}
		out = append(out, a)
	}
	return out
}

// negative matches a negative number, size or duration.
var negative = regexp.MustCompile(`^-[0-9.]`)

// helpFor returns the help arguments to suggest after a parse error.
func helpFor(err error) string {
	var pe *kong.ParseError
	if errors.As(err, &pe) && pe.Context != nil && pe.Context.Selected() != nil {
		return pe.Context.Selected().Name + " --help"
	}
	return "--help"
}

func newLogger(w io.Writer, verbose, asJSON bool) *slog.Logger {
	opts := &slog.HandlerOptions{Level: slog.LevelInfo}
	if verbose {
		opts.Level = slog.LevelDebug
	}
	if asJSON {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

// errUsage marks command-line errors that a command detects after parsing.
var errUsage = errors.New("invalid usage")

func exitCode(err error) int {
	switch {
	case errors.Is(err, errUsage), errors.Is(err, node.ErrOnlySelf), errors.Is(err, node.ErrNeedsKey), errors.Is(err, client.ErrBadRequest):
		return exitUsage
	case errors.Is(err, client.ErrNotFound):
		return exitNotFound
	case errors.Is(err, client.ErrNoServer):
		return exitNoServer
	}
	return exitFailed
}
