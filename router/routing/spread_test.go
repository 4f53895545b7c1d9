package routing_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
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
				// A token would teach the router a speed, and so make the spread depend on the test's timing.
				// So would a stream, whose first token becomes overdue.
				e.Handle(request.ChatPath, routingtest.Stall)
			}
			s.start(1)
			var requests sync.WaitGroup
			defer requests.Wait()
			ctx, cancel := context.WithCancel(s.Context())
			defer cancel()
			for i := range 8 {
				body := fmt.Sprintf(`{"model":"m","messages":[%s{"role":"user","content":[{"type":"image_url","image_url":{"url":"img%d"}},{"type":"text","text":"%s"}]}]}`, c.before, i, strings.Repeat("w7 ", 1000))
				requests.Go(func() { _, _, _ = routingtest.Send(ctx, s.url, "POST "+request.ChatPath, body) })
				routingtest.Await(s.T, fmt.Sprint(i+1), func() string { return fmt.Sprint(s.count(request.ChatPath)) })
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
