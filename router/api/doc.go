// Package api declares the JSON responses of the admin routes. The server encodes these
// types; the CLI, the tests and other Go clients decode them.
//
// The package is meant for import. Fields may be added in any release and are never renamed or removed. /query and /dump
// have their own writers in the server, for speed.
//
// Diagnose derives a node's problems from these types.
package api
