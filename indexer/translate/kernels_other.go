//go:build !amd64 || race || purego

package translate

type kernel uint8

const kernelGo kernel = 0

func bestKernel() kernel { return kernelGo }

func (m *blockMap) probeBatch(keys []uint64, out []probe) (open int) { return m.probeGo(out) }

// scan compares one bucket with a tag. The result has the format of probe.found.
func (m *blockMap) scan(b uint64, tag uint32) uint32 { return m.scanGo(b, tag) }

func (m *blockMap) enterBatch(keys []uint64, blocks []probe, rest []uint32) (left int) {
	return deferAll(rest, len(keys))
}

func (m *blockMap) takeBatch(keys []uint64, blocks []probe, rest []uint32) (left int) {
	return deferAll(rest, len(keys))
}

func (m *blockMap) locate(keys []uint64, blocks []probe) { m.locateGo(keys, blocks) }

func (m *blockMap) split(old []uint32, oldMask uint32) { m.splitGo(old, oldMask) }

func (m *blockMap) ahead([]uint64) {}

func (m *blockMap) approach(bool, uint64, int) {}
