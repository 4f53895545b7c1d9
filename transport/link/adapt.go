package link

import (
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// This file completes a user's mesh that was written against an earlier release.

func adaptNetwork(n transport.MeshNetwork) transport.CompleteMeshNetwork {
	if complete, ok := n.(transport.CompleteMeshNetwork); ok {
		return complete
	}
	return withSystemClock{n}
}

type withSystemClock struct{ transport.MeshNetwork }

func (withSystemClock) Now() time.Time { return time.Now() }

func adaptMesh(m transport.Mesh) transport.BatchingMesh {
	if complete, ok := m.(transport.BatchingMesh); ok {
		return complete
	}
	return unbatchedMesh{m}
}

type unbatchedMesh struct{ transport.Mesh }

func (m unbatchedMesh) Queue(to string, parts ...[]byte) bool { return m.Send(to, parts...) }
func (unbatchedMesh) Flush()                                  {}
