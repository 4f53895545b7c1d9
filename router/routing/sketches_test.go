package routing_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/sketch"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// The index would otherwise never see the text of a turn that is scored by its prefix.
func TestEachTurnSketchesItsOwnMessages(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		s.teach(request.ChatPath)
		var latest sketch.Sketch
		serve := func(w http.ResponseWriter, r *http.Request) {
			s.locked(func() {
				if err := latest.Decode(checked(base64.RawStdEncoding.DecodeString(r.Header.Get(api.SketchHeader)))); err != nil {
					s.Error(err)
				}
			})
			s.query(w, r)
		}
		s.index.Handle("/query", serve)
		s.index.Handle("/query_by_hash", serve)
		var got []string
		ask := func(c *chat, basis string) {
			s.wantBases(c, basis)
			s.locked(func() { got = append(got, fmt.Sprint(latest.Kind, latest.From, latest.Length)) })
		}
		c := &chat{id: 1, tokens: 1000}
		ask(c, "cache")
		ask(c, "prefix")
		ask(&chat{id: 2, tokens: 1000, turns: 1}, "cache")
		const opening, turn = 8002, 518 // bytes
		want := []string{
			fmt.Sprint(sketch.Text, 0, opening),
			fmt.Sprint(sketch.NextTurn, opening, opening+turn),
			fmt.Sprint(sketch.Text, 0, opening+turn),
		}
		if !slices.Equal(got, want) {
			s.Errorf("got the kinds and ranges %q, want %q", got, want)
		}
	})
}
