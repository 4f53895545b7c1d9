package wire

import "github.com/kvcluster/kvcluster/transport"

// A socket would silently skip a method that the handler of a replay lacks.
var _ transport.CompleteReplayHandler = replyParser{}
