// Package transporttest is the contract of package transport as a test suite. The production transports and
// their in-memory fake all run it, so ingest may rely on the behavior that it checks. Run tests engine
// sockets, and RunMesh tests meshes.
//
// The suite does not synchronize by sleeping. It waits for a condition with a deadline, and reports the last
// observed state on timeout. To show that a message does not arrive, a test sends a later one that must.
package transporttest
