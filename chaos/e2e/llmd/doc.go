// Package llmd compares llm-d's picker with its own precise index and with the kvcluster plugin, on
// mock engines. `make bench NAME=llmd` runs it.
package llmd
