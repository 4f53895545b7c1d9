package server

import (
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// peerSet is the list that /peers shows. As in Dynamo, a peer added at run time is only listed.
type peerSet struct {
	mu struct {
		sync.Mutex
		urls []string
	}
}

// maxPeers bounds the list.
const maxPeers = 1024

func (p *peerSet) add(url string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case len(url) > query.MaxName:
		return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("url has %d bytes, at most %d", len(url), query.MaxName), field: "url"}
	case slices.Contains(p.mu.urls, url):
	case len(p.mu.urls) == maxPeers:
		return &apiError{status: http.StatusConflict, text: fmt.Sprintf("there are %d peers already: deregister one", maxPeers)}
	default:
		p.mu.urls = append(p.mu.urls, url)
	}
	return nil
}

func (p *peerSet) remove(url string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.mu.urls, url)
	if i < 0 {
		return false
	}
	p.mu.urls = slices.Delete(p.mu.urls, i, i+1)
	return true
}

func (p *peerSet) list() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.mu.urls)
}

// registerPeer serves POST /register_peer.
func (c *call) registerPeer() error {
	url, err := c.peerURL()
	if err != nil {
		return err
	}
	if err := c.router.peers.add(url); err != nil {
		return err
	}
	return c.ok(http.StatusCreated)
}

// deregisterPeer serves POST /deregister_peer.
func (c *call) deregisterPeer() error {
	url, err := c.peerURL()
	if err != nil {
		return err
	}
	if !c.router.peers.remove(url) {
		return &apiError{status: http.StatusNotFound, text: "peer not found"}
	}
	return c.ok(http.StatusOK)
}

func (c *call) peerURL() (string, error) {
	q, err := c.parse(query.PeerBody, false)
	if err != nil {
		return "", err
	}
	return q.PeerURL()
}

// listPeers serves GET /peers.
func (c *call) listPeers() error {
	return c.respond(http.StatusOK, listOrEmpty(c.router.peers.list()))
}
