// Command kvcluster runs and operates a sharded index of LLM KV caches.
package main

import (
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
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cmd/internal/node"
	"github.com/kvcluster/kvcluster/cmd/internal/node/resources"
)

// Exit codes, so that scripts can tell what happened.
const (
	exitOK       = 0
	exitFailed   = 1 // the command ran and failed
	exitUsage    = 2 // the command line, environment or file is wrong
	exitNotFound = 3 // what was asked for is not there (worker, model)
	exitNoServer = 4 // no node answers at the given address
)

// commands is the whole command line.
type commands struct {
	Config  string `help:"YAML file with flag names as keys. Flags and environment variables override it." type:"existingfile" placeholder:"FILE" short:"c"`
	Verbose bool   `help:"Log debug messages." short:"v"`
	LogJSON bool   `help:"Log as JSON lines instead of text." name:"log-json"`

	Serve      serveCmd      `cmd:"" help:"Run a node: ingest engine events, index them, answer queries."`
	Join       joinCmd       `cmd:"" help:"Run a node and join an existing cluster through any member."`
	Status     statusCmd     `cmd:"" help:"Show problems, leader, balance, lag and streams."`
	Top        topCmd        `cmd:"" help:"Watch status live: events, blocks, lag, busiest workers."`
	Members    membersCmd    `cmd:"" help:"List the nodes of the cluster."`
	Shards     shardsCmd     `cmd:"" help:"Show the shard map and moves in progress."`
	Leave      leaveCmd      `cmd:"" help:"Move a live node's partitions and streams to other nodes, then remove it."`
	Remove     removeCmd     `cmd:"" help:"Remove a dead node from the cluster."`
	Replicas   replicasCmd   `cmd:"" help:"Show or change the replication factor."`
	Recover    recoverCmd    `cmd:"" help:"Rebuild a cluster from one stopped node after a quorum of disks is lost."`
	Snapshot   snapshotCmd   `cmd:"" help:"Write a node's index snapshot to disk."`
	Register   registerCmd   `cmd:"" help:"Register a worker's event stream."`
	Unregister unregisterCmd `cmd:"" help:"Unregister a worker or one of its ranks."`
	Drain      drainCmd      `cmd:"" help:"Stop routing requests to a worker, and keep its blocks."`
	Discover   discoverCmd   `cmd:"" help:"Register Kubernetes engine pods by label, and unregister deleted ones."`
	Workers    workersCmd    `cmd:"" help:"List workers and the state of their streams."`
	Export     exportCmd     `cmd:"" help:"Write the worker registrations to a file."`
	Import     importCmd     `cmd:"" help:"Register the workers of an exported file."`
	Query      queryCmd      `cmd:"" help:"Ask how many leading tokens of a prompt every worker holds."`
	Proxy      proxyCmd      `cmd:"" help:"Route OpenAI and Anthropic API requests to the workers that cache their prompts."`
	Picker     pickerCmd     `cmd:"" help:"Serve the same routing to a gateway, as an Envoy endpoint picker."`
	Mock       mockCmd       `cmd:"" help:"Run mock inference workers that publish real event streams."`
	Replay     replayCmd     `cmd:"" help:"Publish a recorded stream of event batches, or record one."`
	Demo       demoCmd       `cmd:"" help:"Run a cluster and mock workers feeding it, and watch them."`
	Bench      benchCmd      `cmd:"" help:"Run benchmarks with checked results."`
	Version    versionCmd    `cmd:"" help:"Print the version."`
}

// app is what every command gets besides its own flags.
type app struct {
	ctx    context.Context
	stdout io.Writer
	stderr io.Writer
	log    *slog.Logger
}

// gcPercent replaces the runtime's default of 100. Blocks live outside the Go heap, so
// the heap is tiny and a collection would come with every few megabytes of garbage
// (docs/benchmarks.md). GOGC in the environment wins.
const gcPercent = 400

// onceMore is after how long a second signal ends the process at once. Earlier ones are
// copies of the first: timeout(1) sends one to the process and one to its group.
const onceMore = time.Second

// signals returns a context that ends with the first signal that asks the process to end. A
// terminal that is closed asks so too, unless nohup(1) says otherwise.
func signals() context.Context {
	ctx, end := context.WithCancelCause(context.Background())
	come := make(chan os.Signal, 1)
	all := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		all = append(all, syscall.SIGHUP)
	}
	signal.Notify(come, all...)
	go func() {
		if s := <-come; s == os.Interrupt {
			end(node.ErrInterrupted)
		}
		end(nil)
		time.Sleep(onceMore)
		signal.Reset(all...)
	}()
	return ctx
}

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
	var c commands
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
	options := []kong.Option{
		kong.Name("kvcluster"),
		kong.Description("A sharded index of LLM KV caches: which worker already holds how much of a prompt.\n\n" +
			"Start with: kvcluster demo\n\nWith engines of your own: serve, then register, query and status\n\n" +
			"Exit codes: 0 done, 1 failed, 2 invalid usage, 3 not found, 4 no node answers"),
		kong.UsageOnError(),
		kong.Writers(stdout, stderr),
		kong.Exit(func(n int) { code = n }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true}),
		kong.DefaultEnvars("KVCLUSTER"),
		kong.PostBuild(onlyNodesByEnvironment),
		kong.NamedMapper("path", kong.MapperFunc(decodePath)),
		kong.NamedMapper("existingfile", kong.MapperFunc(decodeExistingFile)),
	}
	var resolver *fileResolver
	if file := configFile(args); file != "" {
		var err error
		if resolver, err = newFileResolver(file); err != nil {
			fmt.Fprintln(stderr, "kvcluster:", err)
			return exitUsage
		}
		options = append(options, kong.Resolvers(resolver))
	}
	parser, err := kong.New(&c, options...)
	if err != nil {
		fmt.Fprintln(stderr, "kvcluster: the command line is defined wrongly:", err)
		return exitFailed
	}
	kctx, err := parser.Parse(args)
	if code >= 0 { // --help has been printed
		return code
	}
	if err != nil {
		fmt.Fprintln(stderr, "kvcluster:", err)
		fmt.Fprintln(stderr, "Try: kvcluster", helpFor(err))
		return exitUsage
	}
	a := &app{ctx: ctx, stdout: stdout, stderr: stderr, log: newLogger(stderr, c.Verbose, c.LogJSON)}
	warnIgnored(a.log, kctx, &c, resolver)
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
	fmt.Fprintln(stderr, "kvcluster:", err)
	return exitCode(err)
}

// onlyNodesByEnvironment leaves variables to what is set up once: the flags of a node, and
// where the other commands find one. What is asked on a command line, a removal by force
// for one, must not come out of the environment.
func onlyNodesByEnvironment(k *kong.Kong) error {
	for _, c := range k.Model.Leaves(false) {
		if c.Name == "serve" || c.Name == "join" {
			continue
		}
		for _, f := range c.Flags {
			if !slices.Contains([]string{"server", "timeout", "token-file", "ca-file"}, f.Name) {
				f.Envs, f.Tag.Envs = nil, nil
			}
		}
	}
	return nil
}

// decodePath makes a path absolute. An empty one stays empty, so that KVCLUSTER_DATA=
// means no data folder and not the one that the command was started in.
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

// decodeExistingFile is decodePath for a file that must be there.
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

// dropEmpty forgets environment variables of this program without a value, as compose
// files and units leave them: they mean that nothing is said.
func dropEmpty() {
	for _, v := range os.Environ() {
		if name, value, _ := strings.Cut(v, "="); value == "" && strings.HasPrefix(name, "KVCLUSTER_") {
			_ = os.Unsetenv(name) // fails for names that cannot be in the environment
		}
	}
}

// joinNegatives writes "--flag -1" as "--flag=-1", since the parser takes a word that
// begins with a dash for a flag.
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

// negative is a number, size or duration below zero.
var negative = regexp.MustCompile(`^-[0-9.]`)

// helpFor names the help that fits a fault of the command line.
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
