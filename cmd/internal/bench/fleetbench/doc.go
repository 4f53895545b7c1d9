// Package fleetbench measures the management of thousands of workers on three nodes: registration,
// idle CPU, scrapes, dumps, unregistration and failover, or the arrival of Dynamo's workers.
package fleetbench
