// Command systemtests prints the arguments with which go test runs only the tests that the system tier adds or
// enlarges, so that CI does not repeat the quick tier. Its arguments are package directories.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
)

func main() {
	log.SetFlags(0)
	var names, dirs []string
	for _, dir := range os.Args[1:] {
		found, err := systemTests(dir)
		if err != nil {
			log.Fatal(err)
		}
		if len(found) > 0 {
			names = append(names, found...)
			dirs = append(dirs, dir)
		}
	}
	if len(names) == 0 {
		log.Fatalf("no test in the directories %q uses testtier.System", os.Args[1:])
	}
	fmt.Printf("-run ^(%s)$ %s\n", strings.Join(names, "|"), strings.Join(dirs, " "))
}
