package routing

import (
	"net/http"
	"testing"
)

// StartInMemory runs a core in a synctest bubble, with an index that lists the workers and scores nothing.
func StartInMemory(t *testing.T, workers int, engines http.RoundTripper) *Core {
	s := &simulation{T: t, transport: engines}
	for range workers {
		s.addEngine(1)
	}
	s.start()
	return s.core
}
