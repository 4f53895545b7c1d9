// Package cmd holds the programs that users run. It has flags and terminal output, and no logic that a library needs.
//
//	kvcluster        the command: nodes, routers, and the tools of operators
//	kvcluster-llmd   the plugin for llm-d, which is a separate Go module
//
// ARCHITECTURE.md has the order of imports between the top-level directories.
package cmd
