// Package sockets checks the placement of threads and pages with one node per socket. It contains only tests,
// which `make test-sockets` runs in an emulated host.
package sockets
