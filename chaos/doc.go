// Package chaos holds the tests and measurements of the whole product, with their mocks and oracles. Only cmd imports
// any of it, for the demo, the mocks and the benchmarks that users run.
//
//	mock, demo, model       mock engines, pools and traces; the demo's traffic; the oracle for events
//	e2e                     real processes: clusters, upgrades and stored formats
//	sim                     whole clusters in virtual time, under schedules of faults
//	run                     faults of real processes and networks
//	protocol                models of the protocols between nodes
//	differential, oplist    random events against the oracle; one list of operations for several indexes
//	engines, conformance    comparisons with the real engines
//	bench                   benchmarks
//	rig, testtier           the start of node processes, and the tiers of tests
package chaos
