// Package e2e tests whole nodes from the outside, with real sockets, real HTTP and mock engines. The oracle
// is chaos/model. The package contains only tests.
//
// Promises 1 (exact), 2 (never more), 6 (restarts), 7 (memory), 8 (nothing waits) and 9 (maintenance) of
// docs/guarantees.md have tests named TestPromiseN. Most are built on a check that takes a testing.TB. The
// check runs on the real node, and then on nodes that break the promise on purpose (mutants_test.go), where it
// must fail. To detect from the outside that a batch is applied, an engine stores a marker block in the same
// partition and waits until a query finds it.
//
// TestContract runs the table of router/server/servertest on a standalone node and on a cluster of five. TestOpList
// replays an operation list with known results (make oplist: the complete published lists).
// TestClusterSurvives and most other TestCluster tests run node processes. TestClusterSurvives checks
// promises 2 and 5 and parity while nodes join, leave and are killed.
//
// Other tests cover parity (a trace through mock engines in every format, with every prompt compared), bad
// input beside a healthy worker that must be unaffected, metrics, and five hundred publishers.
//
// Flags and environment variables:
//
//	-parity.requests=-1             play the whole trace (make parity)
//	-soak=5m                        check promise 2 and repeat the faults of TestClusterSurvives this long (make soak)
//	-survive.nodes=5                kill nodes of a larger cluster (make survive)
//	KVCLUSTER_TEST_NODES=3          use a cluster wherever a test starts one in-process node
//	KVCLUSTER_TEST_TRACES=DIR       play the public conversation trace instead of a generated one
//	KVCLUSTER_TEST_DEBUG=1          show the debug log of in-process nodes
package e2e
