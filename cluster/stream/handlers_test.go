package stream

import "github.com/kvcluster/kvcluster/transport"

// A socket would silently skip a method that the handler of a stream lacks.
var _ transport.CompleteSubscribeHandler = subscriber{}

var _ = []transport.FailureHandler{subscriber{}, &bound{}}
