//go:build !linux

package upstream

import "syscall"

func limitRetransmission(_, _ string, _ syscall.RawConn) error { return nil }
