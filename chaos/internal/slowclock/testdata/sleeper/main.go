// Command sleeper sleeps for 100 ms, and prints its wall time in nanoseconds.
package main

import (
	"fmt"
	"time"
)

func main() {
	time.Sleep(100 * time.Millisecond)
	fmt.Print(time.Now().UnixNano())
}
