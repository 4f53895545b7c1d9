//go:build !unix

package rawconn

import "syscall"

// ResetOnClose does nothing on this system.
func ResetOnClose(_, _ string, _ syscall.RawConn) error { return nil }
