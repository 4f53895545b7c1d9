// Command run is the chaos run: make chaos builds and starts it (README.md).
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/chaos/run/internal/runner"
)

const defaultBinary = "bin/kvcluster"

func main() {
	runner.ServeHub()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	var o runner.Options
	flag.StringVar(&o.Binary, "binary", defaultBinary, "the kvcluster program to test")
	flag.IntVar(&o.Faults, "faults", 0, "number of faults in total; 0 = each kind once")
	flag.Uint64Var(&o.Seed, "seed", 1, "selects the order, targets and durations of the faults")
	flag.IntVar(&o.Clusters, "clusters", 1, "number of clusters that run at the same time")
	flag.BoolVar(&o.Aftermath, "aftermath", false, "after each fault, change the leader and require a new node to get its streams within 30 s")
	kinds := flag.String("kinds", "", "comma-separated kinds of fault; default: "+strings.Join(runner.Kinds(), ", "))
	out := flag.String("out", "chaos-out", "directory in which each run creates its own directory")
	recheck := flag.Bool("judge", false, "inject nothing; check the history files given as arguments again")
	flag.Parse()
	if *recheck != (flag.NArg() > 0) {
		return errors.New("give history files with -judge, and no arguments otherwise")
	}
	o.Kinds = strings.FieldsFunc(*kinds, func(r rune) bool { return r == ',' || r == ' ' })

	if err := os.MkdirAll(*out, 0o755); err != nil {
		return err
	}
	if o.Dir, err = os.MkdirTemp(*out, time.Now().Format("20060102-150405-")); err != nil {
		return err
	}
	defer os.Remove(o.Dir) // succeeds only if nothing ran
	if *recheck {
		return checkSaved(o.Dir, flag.Args())
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	fmt.Printf("%s\nlogs: %s\n", command(o), o.Dir)
	histories, err := runner.Run(ctx, o)
	if len(histories) == 0 {
		return err
	}
	return conclude(o.Dir, command(o), histories, err)
}

// command returns the command that repeats the run.
func command(o runner.Options) string {
	text := fmt.Sprintf("make chaos SEED=%d FAULTS=%d CLUSTERS=%d", o.Seed, o.Faults, o.Clusters)
	if len(o.Kinds) > 0 {
		text += " KINDS=" + strings.Join(o.Kinds, ",")
	}
	if o.Aftermath {
		text += " AFTERMATH=1"
	}
	if o.Binary != defaultBinary {
		text += " BINARY=" + o.Binary
	}
	return text
}

func checkSaved(dir string, files []string) error {
	var histories []*check.History
	for _, file := range files {
		h, err := check.LoadHistory(file)
		if err != nil {
			return err
		}
		histories = append(histories, h)
	}
	return conclude(dir, strings.Join(os.Args, " "), histories, nil)
}

// conclude checks the histories and writes the reports. incomplete is the reason why faults are missing.
func conclude(dir, command string, histories []*check.History, incomplete error) error {
	r := runReport{Command: command}
	for _, h := range histories {
		r.Verdicts = append(r.Verdicts, check.Verify(h))
	}
	if incomplete != nil {
		r.Verdicts[0].Violations = append(r.Verdicts[0].Violations, check.Violation{Check: "run", Count: 1, Text: "the run is incomplete: " + incomplete.Error()})
	}
	var markdown, html bytes.Buffer
	page := filepath.Join(dir, "report.html")
	err := errors.Join(r.WriteMarkdown(&markdown), r.WriteHTML(&html),
		os.WriteFile(filepath.Join(dir, "report.md"), markdown.Bytes(), 0o644), os.WriteFile(page, html.Bytes(), 0o644))
	fmt.Printf("\n%s\nreport: %s\n", &markdown, page)
	if !r.Passed() {
		err = errors.Join(err, errors.New("the run failed"))
	}
	return err
}
