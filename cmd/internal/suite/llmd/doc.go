// Package llmd compares llm-d's picker with its own precise index and with the kvcluster plugin, on
// mock engines. `make bench-llmd` runs it, and docs/llm-d.md has the results.
package llmd
