// Package fleetbench measures the management of thousands of workers on three nodes: registration,
// idle CPU, scrapes, dumps, unregistration and failover.
package fleetbench
