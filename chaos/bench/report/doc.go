// Package report turns the repetitions of a benchmark into medians and verdicts, and writes them as
// a table or an SVG chart. A Series collects the figures of one row; a Report holds the finished rows.
// Nothing here is safe for concurrent modification.
package report
