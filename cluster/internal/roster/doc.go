// Package roster keeps one record per member, and decides what work each member may have.
//
//	view, gossip --Follow--> record --states--> rights table --> planner, voters
//	reports -----Observe--->    |
//	                            +-----Decide--> rules table ---> commands --> Raft --> view
//
// DESIGN.md prints both tables, and a test keeps it equal to them. Raft stores the outcome of every rule, and
// every node follows the views, so a new leader continues the shares and their backoffs. It lacks only the reports.
//
// The package has no I/O, clock or locks.
package roster
