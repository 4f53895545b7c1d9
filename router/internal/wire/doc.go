// Package wire parses JSON and msgpack request bodies one value at a time, without building a tree. A prompt of
// a million tokens arrives as one integer array, and the parsers read it directly into a slice.
//
// Both parsers, JSON and Msgpack, implement Value. They validate the syntax of everything that they read,
// including skipped values, and bound the nesting depth. They allocate in proportion to the bytes present, not
// to the lengths that a body declares. A parser belongs to one goroutine and needs no locks.
//
// The caller decides on field names, required fields and error responses. An Error only distinguishes a body
// that is not valid JSON or msgpack from a value of an unexpected type or range (Error.Shape).
package wire
