// Package churnbench measures a node's memory overhead under stores that are evicted at once.
package churnbench
