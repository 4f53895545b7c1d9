//go:build amd64 && !purego

package event

import "golang.org/x/sys/cpu"

// useKernel reports whether this CPU runs tokenKernel.
var useKernel = cpu.X86.HasAVX2 && cpu.X86.HasBMI1

// tokenKernel decodes fixint, u8, u16 and u32 tokens from b[i:], 32 bytes at a time. It stops before a step
// that contains another type, has fewer than 36 input bytes, or has space for fewer than kernelTokens tokens
// in dst. It may overwrite dst[n:].
//
//go:noescape
func tokenKernel(dst []uint32, b []byte, i int) (n, next int)
