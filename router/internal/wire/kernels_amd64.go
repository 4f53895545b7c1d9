//go:build amd64 && !purego

package wire

import "golang.org/x/sys/cpu"

// useKernels reports whether this CPU runs the vector kernels. Tests clear it to compare them
// with the portable code.
var useKernels = cpu.X86.HasAVX2 && cpu.X86.HasBMI1 && cpu.X86.HasBMI2

// tokenKernel decodes tokens of up to seven digits, eight at a time.
//
//go:noescape
func tokenKernel(dst []uint32, text []byte, pos int) (n, next int)

// hashKernel decodes hashes of 17 to 20 digits, two at a time.
//
//go:noescape
func hashKernel(dst []uint64, text []byte, pos int) (n, next int)
