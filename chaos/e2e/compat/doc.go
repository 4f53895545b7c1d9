// Package compat tests the current binary against the output of earlier versions.
// It contains only tests.
//
// Each directory in testdata is one version's fixture:
//
//	one.tar.gz, three.tar.gz  data directories of a one-node and a three-node cluster
//	one.json, three.json      HTTP responses, --json output and metrics after a restart
//	flags.json                flags and environment variables, by command; only the previous release keeps it
//	export.json               the output of kvcluster export, with every field
//
// Since d090c42 the directories include drained workers, both in a Raft snapshot and in the log.
// Since 6b2f82d they also include Dynamo's workers (Raft state image 4) and a hybrid model (ledger format 2).
// Since 0c1ff02 the members have machines (Raft state image 5).
// Since 0dc8868 the directories include the order of use (copies.order, format 1).
// Since 24649df they include the file deployments (format 1), and ledger records without their block in place of format 2.
// Since 5e70497 they include pools and their engines (Raft state image 6).
// Since fdf198ef they include doubts, the fields that engines report and the members' limits of ranks (Raft state image 9).
// That release also wrote access.json (format 1), which later ones ignore.
// Since image-10, which release 1.3 wrote, they include pull addresses and gradual drains (Raft state image 10).
//
// To add a fixture, run: make fixture NAME=format-3 [FIXTURE_BIN=path].
// Existing files are never overwritten. Writing takes up to five minutes, because Raft
// checks its snapshot threshold only every two to four minutes.
package compat
