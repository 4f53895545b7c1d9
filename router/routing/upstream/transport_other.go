//go:build !linux

package upstream

import "syscall"

func limitRetransmission(_, _ string, _ syscall.RawConn) error { return nil }

const seesClosure = false

func isQuiet(syscall.Conn) bool { return false }
