// Package sizebench measures how failover time, restart time and peak memory grow with the index.
package sizebench
