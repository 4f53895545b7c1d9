// Command build compiles a package's test binary so that a seed replays exactly. Run it in the repository's root.
//
// usage: build PACKAGE OUTPUT
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/internal/replay"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: build PACKAGE OUTPUT")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := replay.Build(ctx, ".", os.Args[1], os.Args[2], nil)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "replay build:", err)
		os.Exit(1)
	}
}
