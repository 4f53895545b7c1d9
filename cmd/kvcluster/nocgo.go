//go:build !cgo

package main

import _ "embed"

// The missing file stops the build while packages load, before the ZeroMQ binding can fail
// with dozens of compiler errors.
//
//go:embed "kvcluster needs cgo: install a C compiler, pkg-config and libzmq3-dev, then build with CGO_ENABLED=1"
var needsCgo string
