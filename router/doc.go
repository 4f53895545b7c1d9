// Package router holds what gateways and clients talk to: the index's HTTP API, and the routers that use it.
//
//	server, api, client      the index's HTTP API and dashboard, its JSON types, and the Go client
//	routing                  the choice of an engine for an inference request
//	proxy, picker            the two front ends of routing: an HTTP proxy, and an Envoy picker
//	dynamo                   the query server for Dynamo
//	discovery, workerfile    the registration of pods and URLs, and the file of export and import
//	auth, quota              roles and tokens, and the memory of requests
//
// Routers are clients of the index, so none of them imports server. Start with the package comment of routing.
package router
