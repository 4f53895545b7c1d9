//go:build !amd64 || purego

package wire

var useKernels = false

func tokenKernel(_ []uint32, _ []byte, pos int) (n, next int) { return 0, pos }
func hashKernel(_ []uint64, _ []byte, pos int) (n, next int)  { return 0, pos }
