//go:build !linux

package ospage

import "errors"

func discard([]byte) error { return errors.ErrUnsupported }
