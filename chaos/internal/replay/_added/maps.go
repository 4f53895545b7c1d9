// The replay build adds this file to package internal/runtime/maps.

package maps

import (
	"internal/abi"
	"unsafe"
)

// byAddress reports whether a map's order could depend on heap addresses, as that of a context's children does. All keys of
// such a map get one hash, so it must stay below some thousand entries. Pointers in struct keys are not covered.
func byAddress(typ *abi.MapType) bool {
	kind := typ.Key.Kind()
	return kind == abi.Pointer || kind == abi.Chan || kind == abi.Interface
}

func replayHash(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr {
	if byAddress(typ) {
		return seed
	}
	return typ.Hasher(key, seed)
}
