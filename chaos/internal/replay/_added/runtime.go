// The replay build adds this file to package runtime. It needs GOMAXPROCS=1, and one synctest bubble at a time.

package runtime

import _ "unsafe" // for go:linkname

// replay is the state of a run. Maps draw from seed and switches, and everything else from stream. A cache that
// fills only once, or an added log line, thus changes no later draw.
var replay struct {
	active   bool
	seed     uint64
	stream   uint64
	switches uint64 // to goroutines of the bubble
}

// ReplayBegin makes the next bubble follow the seed.
func ReplayBegin(seed uint64) {
	replay.seed = replayMix(seed)
	replay.stream = replayMix(^seed)
	replay.switches = 0
	replay.active = true
}

// ReplayEnd returns the goroutine switches since ReplayBegin.
func ReplayEnd() uint64 {
	replay.active = false
	return replay.switches
}

// replaying reports whether the calling goroutine follows the seed.
//
//go:nosplit
func replaying() bool { return replay.active && getg().bubble != nil }

// replayMix is the output function of SplitMix64.
//
//go:nosplit
func replayMix(x uint64) uint64 {
	x *= 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

func replayNext() uint64 {
	replay.stream++
	return replayMix(replay.stream)
}

// replayChoice returns a number below n.
func replayChoice(n uint32) uint32 {
	if replaying() {
		return uint32(replayNext() % uint64(n))
	}
	return cheaprandn(n)
}

// replayMathRand is the global source of math/rand. Outside a run it mixes in the time, because the runtime's own
// generator has a fixed key.
//
//go:linkname replayMathRand
func replayMathRand() uint64 {
	if replaying() {
		return replayNext()
	}
	return cheaprandu64() ^ replayMix(uint64(nanotime()))
}

// replayTick decides when the global run queue has its turn. Goroutines outside the bubble must not count.
func replayTick(pp *p) uint32 {
	if replay.active {
		return uint32(replay.switches)
	}
	return pp.schedtick
}
