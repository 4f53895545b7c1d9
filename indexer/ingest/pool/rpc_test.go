package pool

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockpool"
	"github.com/kvcluster/kvcluster/indexer"
)

// Mooncake 0.3.14's responses to a probe of three keys, of which it lacks the second, and for an unknown segment.
const (
	realAnswers        = "150000000200000011000000000000005d8c5f2a0484870b010003010101000101"
	realUnknownSegment = "150000000a0000000e00000000000000a9e951980487010100009bffffff"
)

func unhex(text string) []byte {
	data, _ := hex.DecodeString(text)
	return data
}

// scriptedConn gives fixed responses.
type scriptedConn struct {
	net.Conn
	responses io.Reader
}

func (c scriptedConn) Read(p []byte) (int, error) { return c.responses.Read(p) }
func (scriptedConn) Write(p []byte) (int, error)  { return len(p), nil }
func (scriptedConn) SetDeadline(time.Time) error  { return nil }

func scripted(responses []byte) net.Conn { return scriptedConn{responses: bytes.NewReader(responses)} }

func TestResponsesOfARealMaster(t *testing.T) {
	q := &KeyRequest{Tenant: "chat", Keys: []string{"k0", "none", "k1"}}
	if err := ask(scripted(unhex(realAnswers)), q); err != nil || !slices.Equal(q.Present, []bool{true, false, true}) {
		t.Errorf("%v: %v", q.Present, err)
	}
	err := checkSegments(scripted(unhex(realUnknownSegment)), State{Segments: map[string]bool{"1-2": true}})
	if err == nil || !strings.Contains(err.Error(), "no segment") {
		t.Errorf("an unknown segment: %v", err)
	}
}

func TestProbeOfASilentServerEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer server.Close()
		m := Master{URL: "http://master", Dial: func(context.Context, string, string) (net.Conn, error) { return client, nil }}
		began := time.Now()
		err := m.Probe(t.Context(), State{Segments: map[string]bool{"1-2": true}}, func() []*KeyRequest { return []*KeyRequest{{}} })
		if err == nil || time.Since(began) != stateTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// The keys take several calls, and events arrive between the requests and their answers.
func TestProbesFindATenantsObjects(t *testing.T) {
	const blocks = 3 * keysPerCall
	master := &mockpool.Master{Publish: func(uint64, []byte) {}}
	inv := newInventory(Fleet{})
	key := func(i int) string { return fmt.Sprintf("m@tp_rank:0@%064x", i) }
	object := func(i int) Object { return inv.Identify("chat", []byte(key(i))) }
	for i := range blocks {
		inv.Store(object(i), indexer.Host)
		if i%3 != 0 {
			master.Put(mockpool.InTenant("chat", key(i)))
		}
	}
	m := Master{URL: "http://master", Transport: master, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go master.ServeRPC(server)
		return client, nil
	}}
	inv.BeginListing()
	state, _ := m.State(t.Context())
	var asked []*KeyRequest
	changed := map[int]bool{} // whether the block is there afterwards
	err := m.Probe(t.Context(), state, func() []*KeyRequest {
		if len(asked) > 0 {
			gone, kept := int(asked[0].hashes[slices.Index(asked[0].Present, false)]), int(asked[0].hashes[slices.Index(asked[0].Present, true)])
			inv.Store(object(gone), indexer.Host)
			inv.Remove(object(kept), indexer.Host)
			changed[gone] = true
			changed[kept] = false
		}
		asked = inv.NextRequests(asked)
		return asked
	})
	if err != nil || inv.Probing() {
		t.Fatalf("probing %v: %v", inv.Probing(), err)
	}
	inv.EndListing(state, Losses{Evictions: true}, err)
	inv.Settle(1 << 30)
	inv.Decide()
	digests := 0
	for i := range inv.digests.shards {
		digests += inv.digests.shards[i].used
	}
	for i := range blocks {
		want, byEvent := changed[i]
		want = want || !byEvent && i%3 != 0
		if got := inv.Tiers(uint64(i)) != 0; got != want {
			t.Fatalf("block %d is loadable: %v", i, got)
		}
	}
	if digests != 2*blocks/3 {
		t.Errorf("%d digests are kept", digests)
	}
	if inv.Clear(indexer.AllTiers); inv.table.headroom.Used() != 0 {
		t.Errorf("%d bytes after a clear", inv.table.headroom.Used())
	}
}

func FuzzRPCResponse(f *testing.F) {
	f.Add(unhex(realAnswers))
	f.Add(unhex(realUnknownSegment))
	f.Fuzz(func(t *testing.T, response []byte) {
		q := &KeyRequest{Keys: make([]string, 3)}
		if ask(scripted(response), q) == nil && len(q.Present) != len(q.Keys) {
			t.Errorf("%d answers", len(q.Present))
		}
		_ = checkSegments(scripted(response), State{Segments: map[string]bool{"1-2": true}})
	})
}
