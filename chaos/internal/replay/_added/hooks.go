// The replay build adds this file to package replay.

package replay

import "runtime"

func init() {
	runtime.GOMAXPROCS(1)
	begin = runtime.ReplayBegin
	end = runtime.ReplayEnd
}
