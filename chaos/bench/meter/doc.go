// Package meter reads this process's CPU clocks, time stamp counter and memory use, and pins its
// threads to cores. It requires Linux.
package meter
