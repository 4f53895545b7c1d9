//go:build !amd64 || purego

package event

const useKernel = false

func tokenKernel(_ []uint32, _ []byte, i int) (n, next int) { return 0, i }
