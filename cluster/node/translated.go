package node

import "github.com/kvcluster/kvcluster/transport"

// translatedNetwork creates a mesh that listens at bind but reports the configured endpoint to its peers.
type translatedNetwork struct {
	transport.MeshNetwork
	bind string
}

func (n translatedNetwork) NewMesh(cfg transport.MeshConfig) (transport.Mesh, error) {
	advertised := cfg.Bind
	cfg.Bind = n.bind
	mesh, err := n.MeshNetwork.NewMesh(cfg)
	if err != nil || advertised == n.bind {
		return mesh, err
	}
	return translatedMesh{mesh, advertised}, nil
}

type translatedMesh struct {
	transport.Mesh
	endpoint string
}

func (m translatedMesh) Endpoint() string { return m.endpoint }
