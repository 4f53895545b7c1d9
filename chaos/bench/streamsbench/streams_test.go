package streamsbench

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestLaterTurnsExtendEarlierOnes(t *testing.T) {
	tr, turnEnds := asChats(Traffic{Chats: 1, Later: 1, Tokens: 200, TurnTokens: 100}.trace())
	first, second := chatBody(tr, 0, turnEnds), chatBody(tr, 1, turnEnds)
	if !bytes.HasPrefix(second, bytes.TrimSuffix(first, []byte("]}"))) {
		t.Errorf("the second turn does not extend the first:\n%s\n%s", first, second)
	}
}

func TestPacedEnginesSendEveryEvent(t *testing.T) {
	testtier.Long.Require(t)
	fleet, err := mockfleet.Start(1, mockengine.Config{Model: model}, Traffic{Events: 3}.front, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer fleet.Close()
	res, err := http.Post(fleet.URLs[0]+chatPath, "", strings.NewReader(`{"stream":true,"messages":[{"role":"user","content":"a"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if body, err := io.ReadAll(res.Body); err != nil || bytes.Count(body, []byte("data: {")) != 5 {
		t.Errorf("error %v, body %s", err, body)
	}
}
