// Command build compiles kvcluster with clocks that a benchmark can slow down. ROOT is the root of a checkout.
//
// usage: build ROOT OUTPUT
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/internal/slowclock"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: build ROOT OUTPUT")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := slowclock.Build(ctx, os.Args[1], "./cmd/kvcluster", os.Args[2])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "slowclock build:", err)
		os.Exit(1)
	}
}
