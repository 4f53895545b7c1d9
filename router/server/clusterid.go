package server

import (
	"encoding/json"
	"io"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxMisdirectedBody is how much of a refused request is read. An unread body resets the connection, and the
// client would miss the response.
const maxMisdirectedBody = 64 << 20

// asCluster implements api.ClusterHeader.
func asCluster(id string, next http.HandlerFunc) http.HandlerFunc {
	if id == "" {
		return next
	}
	own := []string{id}
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header()[api.ClusterHeader] = own
		if wanted := r.Header[api.ClusterHeader]; len(wanted) == 0 || wanted[0] == id {
			next(w, r)
			return
		}
		_, _ = io.CopyN(io.Discard, r.Body, maxMisdirectedBody)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusMisdirectedRequest)
		_ = json.NewEncoder(w).Encode(map[string]string{"error": "this node belongs to cluster " + id + ", and the request is for another"})
	}
}

// announceCatalog sets api.CatalogHeader.
func (c *call) announceCatalog(v *catalog.View) {
	c.w.Header()[api.CatalogHeader] = []string{strconv.FormatUint(v.Index, 10)}
}
