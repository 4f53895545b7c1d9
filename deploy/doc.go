// Package deploy holds the files for running kvcluster: the image, the compose file, the Helm chart, the
// systemd unit, engine settings and alert rules. README.md explains how to use each.
//
// The package contains only tests, which check these files against the binary. They fail if a command, flag,
// variable, metric, port or address does not exist, or if two files disagree on one.
package deploy
