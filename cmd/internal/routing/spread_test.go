package routing_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/routingtest"
)

// Different images of one size have the same tokens.
func TestGenerationsAboutDifferentImagesSpreadEvenly(t *testing.T) {
	const greeting = `{"role":"user","content":"w1"},{"role":"assistant","content":"w2"},`
	for _, c := range []struct {
		hashes bool
		before string
	}{
		{true, ""}, {true, greeting}, {false, ""}, {false, greeting},
	} {
		runChats(t, func(s *chatSite) {
			s.imageHashes = c.hashes
			for _, e := range s.engines {
				e.Handle(request.ChatPath, func(w http.ResponseWriter, r *http.Request) {
					fmt.Fprint(w, "data: {\"choices\":[]}\n\n")
					w.(http.Flusher).Flush()
					routingtest.Stall(w, r)
				})
			}
			s.start(1)
			for i := range 8 {
				body := fmt.Sprintf(`{"model":"m","stream":true,"messages":[%s{"role":"user","content":[{"type":"image_url","image_url":{"url":"img%d"}},{"type":"text","text":"%s"}]}]}`, c.before, i, strings.Repeat("w7 ", 1000))
				defer s.open(s.url+request.ChatPath, body).Body.Close()
			}
			var got []int
			for _, e := range s.engines {
				got = append(got, e.Count(request.ChatPath))
			}
			if slices.Max(got) > 2 {
				s.Errorf("%+v: the engines got %v", c, got)
			}
		})
	}
}
