package dynamo

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tinylib/msgp/msgp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// recording has the bytes of Dynamo 1.8.0. `make dynamo-record` writes it.
type recording struct {
	Tokens               []uint32
	Messages             [][][]byte
	Dump, Events, TooNew []byte
	Query, Response      []byte
}

func recorded(t testing.TB) (r recording) {
	data, err := os.ReadFile("testdata/recording.json")
	must(t, err)
	must(t, json.Unmarshal(data, &r))
	return r
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (r recording) hashes() []uint64 {
	return blockhash.Content{Tokens: r.Tokens, BlockSize: 16, Window: 16}.AppendLocals(nil, blockhash.Seed)
}

type claim struct {
	tier indexer.Tier
	hash uint64
}

// cache maps each claim to its local hash.
type cache map[claim]uint64

func (c cache) apply(events []event.Event) {
	for _, ev := range events {
		for i, h := range ev.Hashes {
			if ev.Kind == event.Stored {
				c[claim{ev.Tier, h}] = (*ev.Locals)[i]
			} else {
				delete(c, claim{ev.Tier, h})
			}
		}
	}
}

func TestRecordedEventsAddUpToTheDump(t *testing.T) {
	r, d := recorded(t), new(Decoder)
	all, err := ParseRecovery(r.Events)
	must(t, err)
	replayed, payloads := cache{}, map[uint64][]byte{}
	for id := uint64(1); all.Events.Len() > 0; id++ {
		ev, err := d.Next(&all.Events)
		if err != nil || ev.ID != id || len(ev.Batch.Events) != 1 {
			t.Fatalf("event %d: %+v, %v", id, ev, err)
		}
		replayed.apply(ev.Batch.Events)
		payloads[id] = ev.Payload
	}
	for _, frames := range r.Messages {
		m, err := ParseMessage(frames)
		if err != nil || m.Publisher != binary.BigEndian.Uint64(frames[1]) || m.Time < 1e9 || m.Time > 1e10 || m.Events.Len() == 0 {
			t.Fatalf("%+v, %v", m, err)
		}
		for m.Events.Len() > 0 {
			if ev, err := d.Next(&m.Events); err != nil || !bytes.Equal(ev.Payload, payloads[ev.ID]) {
				t.Fatalf("live event %d differs from the recovered one: %v", ev.ID, err)
			}
		}
	}

	dump, err := ParseRecovery(r.Dump)
	must(t, err)
	batch, err := d.Decode(dump.Dump)
	must(t, err)
	dumped := cache{}
	dumped.apply(batch.Events)
	if batch.Events[0].Kind != event.Cleared || dump.Last != uint64(len(payloads)) || len(dumped) != len(replayed) {
		t.Fatalf("the dump has %d claims as of event %d, and the %d events have %d", len(dumped), dump.Last, len(payloads), len(replayed))
	}
	var onDevice []uint64
	for at, local := range replayed {
		if dumped[at] != local {
			t.Errorf("the dump lacks %+v", at)
		}
		if at.tier == indexer.Device {
			onDevice = append(onDevice, local)
		}
	}
	for _, local := range r.hashes() {
		if !slices.Contains(onDevice, local) {
			t.Errorf("no event has the local hash %x of the latest prompt", local)
		}
	}
	if got, err := ParseRecovery(r.TooNew); err != nil || got.Dump != nil || got.Events.Len() > 0 || got.Last != dump.Last {
		t.Errorf("TooNew: %+v, %v", got, err)
	}
}

func TestResponseToTheRecordedQueryIsFramedAsByDynamo(t *testing.T) {
	r := recorded(t)
	path, message, err := readFrame(nil, bytes.NewReader(r.Query))
	must(t, err)
	request, err := parseRequest(path, message)
	must(t, err)
	if q, err := ParseQuery(request, nil); err != nil || q.Model != "tiny" || !slices.Equal(q.Hashes, r.hashes()) {
		t.Fatalf("%+v, %v", q, err)
	}
	theirs := bytes.NewReader(r.Response)
	_, _, err = readMessage(theirs, 0)
	must(t, err)
	data, err := readResponse(theirs)
	must(t, err)
	if ours, err := request.appendResponse(nil, data); err != nil || !bytes.Equal(ours, r.Response) {
		t.Errorf("got  %q, %v\nwant %q", ours, err, r.Response)
	}
}

func TestOnlyTheAttentionGroupIsIndexed(t *testing.T) {
	type object = map[string]any
	blocks := []any{object{"block_hash": 1, "tokens_hash": 2}}
	for _, c := range []struct {
		group   any
		skipped event.SkipCounts
	}{
		{group: nil},
		{group: "attention"},
		{group: "Attention"},
		{"recurrent", event.SkipCounts{event.SkipIgnored: 1}},
		{"Recurrent", event.SkipCounts{event.SkipIgnored: 1}},
		{"window", event.SkipCounts{event.SkipUnknownTag: 1}},
		{object{"Recurrent": 1}, event.SkipCounts{event.SkipUnknownTag: 1}},
	} {
		for _, data := range []any{object{"stored": object{"blocks": blocks}}, object{"removed": object{"block_hashes": []any{1}}}, "cleared"} {
			payload, err := msgp.AppendIntf(nil, object{"event": object{"event_id": 7, "data": data, "cache_group": c.group}})
			must(t, err)
			ev, err := new(Decoder).Next(&Events{n: 1, rest: payload})
			must(t, err)
			want := c.skipped
			if data == "cleared" { // skipping it could leave scores too high
				want = event.SkipCounts{}
			}
			if ev.ID != 7 || ev.Batch.Skipped != want || len(ev.Batch.Events) != 1-want.Total() {
				t.Errorf("group %v, %v: %+v", c.group, data, ev.Batch)
			}
		}
	}
}

func TestIntegersOfAnyWidth(t *testing.T) {
	all := []uint64{1 << 63, 1 << 40, 5, 1 << 20, 1<<64 - 1, 0, 1 << 33}
	encoded := msgp.AppendArrayHeader(nil, uint32(len(all)))
	for _, v := range all {
		encoded = msgp.AppendUint64(encoded, v)
	}
	for limit := range len(all) + 2 {
		r := reader{rest: encoded}
		if got := r.firstUints(nil, limit); r.err != nil || len(r.rest) > 0 || !slices.Equal(got, all[:min(limit, len(all))]) {
			t.Errorf("limit %d: %v, %v", limit, got, r.err)
		}
	}
	for n := range encoded {
		r := reader{rest: encoded[:n]}
		if r.uints(nil); r.err == nil {
			t.Errorf("no error for the first %d bytes", n)
		}
	}
}

func TestParentsComeFirst(t *testing.T) {
	store := func(parent, hash uint64) event.Event {
		return event.Event{Kind: event.Stored, HasParent: parent != 0, Parent: parent, Hashes: []uint64{hash}}
	}
	var events []event.Event
	rnd := rand.New(rand.NewPCG(1, 2))
	for h := range uint64(1000) {
		events = append(events, store(rnd.Uint64N(h+1), h+1))
	}
	rnd.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
	events = append(events, event.Event{Kind: event.Removed}, store(2001, 2002), store(2002, 2001), store(5000, 2003)) // a cycle and an orphan
	parentsFirst(events)
	seen := map[uint64]bool{0: true}
	for i, ev := range events[:1000] {
		if !seen[ev.Parent] || seen[ev.Hashes[0]] {
			t.Fatalf("store %d precedes its parent, or is repeated", i)
		}
		seen[ev.Hashes[0]] = true
	}
	if events[1000].Kind != event.Removed || events[1001].Hashes[0]+events[1002].Hashes[0]+events[1003].Hashes[0] != 6006 {
		t.Errorf("the end is %+v", events[1000:])
	}
}

// serve starts a server that echoes requests, and returns its address and its errors.
func serve(t *testing.T, mayRespond func(netip.Addr) error) (string, chan error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	errs, ended := make(chan error, 10), make(chan struct{})
	s := &Server{MayRespond: mayRespond, OnError: func(err error) { errs <- err }, Handle: func(dst []byte, r Request) []byte {
		return msgp.AppendString(dst, r.Path+string(r.Body))
	}}
	go func() { defer close(ended); s.Serve(t.Context(), l) }()
	t.Cleanup(func() { <-ended })
	return l.Addr().String(), errs
}

func TestCall(t *testing.T) {
	var c Caller
	defer c.Close()
	address, _ := serve(t, nil)
	must(t, Ping(t.Context(), address))
	large := strings.Repeat("x", 1<<20)
	got, err := c.Call(t.Context(), Call{Address: address, Path: "a/b", Body: []byte(large)})
	if err != nil || !bytes.Equal(got, msgp.AppendString(nil, "a/b"+large)) {
		t.Errorf("%d bytes, %v", len(got), err)
	}

	address, _ = serve(t, func(netip.Addr) error { return errors.New("not allowed") })
	if _, err := c.Call(t.Context(), Call{Address: address}); err == nil || !strings.Contains(err.Error(), "Server unavailable: not allowed") {
		t.Errorf("a refused call: %v", err)
	}

	mute, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer mute.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := c.Call(ctx, Call{Address: mute.Addr().String()}); err == nil || len(c.open) > 0 {
		t.Errorf("a call without a response: %v, and %d calls are open", err, len(c.open))
	}
}

func TestRedirects(t *testing.T) {
	server := netip.MustParseAddr("192.0.2.1")
	for _, c := range []struct {
		caller, to string
		want       bool
	}{
		{"192.0.2.2", "192.0.2.2", false},
		{"::ffff:192.0.2.2", "192.0.2.2", false},
		{"fe80::2%eth0", "fe80::2", false},
		{"192.0.2.1", "127.0.0.1", false},
		{"127.0.0.6", "192.0.2.2", false}, // Istio's sidecar
		{"192.0.2.2", "192.0.2.3", true},
		{"192.0.2.2", "192.0.2.1", true},
		{"192.0.2.2", "127.0.0.1", true},
		{"192.0.2.2", "0.0.0.0", true},
	} {
		caller := hostOf(net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(c.caller), 1)))
		if got := redirects(server, caller, netip.MustParseAddr(c.to)); got != c.want {
			t.Errorf("%s names %s: got %v", c.caller, c.to, got)
		}
	}
}

func TestHungHandlerStillGetsAResponseOut(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	s := &Server{Timeout: time.Millisecond, Late: msgp.AppendString(nil, "late"), OnError: func(error) {}, Handle: func(dst []byte, _ Request) []byte {
		<-t.Context().Done()
		return dst
	}}
	go s.Serve(t.Context(), l)
	conn, err := net.Dial("tcp", l.Addr().String())
	must(t, err)
	defer conn.Close()
	var c Caller
	defer c.Close()
	for range 2 {
		if got, err := c.CallOn(t.Context(), conn, Call{}); err != nil || !bytes.Equal(got, s.Late) {
			t.Errorf("%q, %v", got, err)
		}
	}
}

func TestServerNamesWhatItCannotServe(t *testing.T) {
	address, errs := serve(t, nil)
	frame := Request{Path: "p", replyTo: netip.MustParseAddrPort(address)}.appendFrame(nil)
	for _, c := range []struct {
		input []byte
		want  error
	}{
		{[]byte("\x16\x03\x01\x02\x00"), ErrTLS},
		{bytes.Replace(frame, []byte("tcp_server"), []byte("quic_serve"), 1), ErrResponsePlane},
		{bytes.Replace(frame, []byte("127.0.0.1"), []byte("localhost"), 1), ErrFormat},
		{[]byte("\x00\x00\x00\x00\x02\x00\x00\x01"), ErrTooLarge},
		{frame[:len(frame)-1], io.ErrUnexpectedEOF},
	} {
		conn, err := net.Dial("tcp", address)
		must(t, err)
		_, err = conn.Write(c.input)
		must(t, errors.Join(err, conn.(*net.TCPConn).CloseWrite()))
		if err := <-errs; !errors.Is(err, c.want) {
			t.Errorf("%q: got %v, want %v", c.input, err, c.want)
		}
		conn.Close()
	}
}

func TestJSONCallerGetsJSON(t *testing.T) {
	request := Request{JSON: true, Body: []byte(`{"model_name":"m","block_hashes":[18446744073709551615]}`)}
	if q, err := ParseQuery(request, nil); err != nil || !slices.Equal(q.Hashes, []uint64{1<<64 - 1}) {
		t.Errorf("%+v, %v", q, err)
	}
	var s Scores
	s.Add([]Rank{NewRank(1<<64-1, 2), nil}, [4]uint32{3, 0, 0, 4})
	const want = `{"data":{"TieredScores":{"device":{"scores":[[[18446744073709551615,2],3]],"frequencies":[]},` +
		`"lower_tier":[["external",{"hits":[[[18446744073709551615,2],4]]}]]}},"complete_final":false}`
	if got, err := request.appendResponse(nil, s.Append(nil)); err != nil || !bytes.Contains(got, []byte(want)) {
		t.Errorf("%q, %v", got, err)
	}
}

func checkEvents(t *testing.T, events []event.Event) {
	for _, ev := range events {
		if ev.Kind == event.Stored && (len(ev.Hashes) == 0 || len(*ev.Locals) != len(ev.Hashes)) || ev.Kind != event.Cleared && ev.Tier >= indexer.NumTiers {
			t.Fatalf("invalid event %+v", ev)
		}
	}
}

func checkList(t *testing.T, list Events) {
	var live, again Decoder
	for list.Len() > 0 {
		ev, err := live.Next(&list)
		if err != nil {
			return
		}
		checkEvents(t, ev.Batch.Events)
		if b, err := again.Decode(ev.Payload); err != nil || len(b.Events) != len(ev.Batch.Events) {
			t.Fatalf("the payload of %+v decodes to %+v, %v", ev, b, err)
		}
	}
}

func FuzzMessage(f *testing.F) {
	for _, frames := range recorded(f).Messages {
		f.Add(frames[3][5:])
	}
	f.Fuzz(func(t *testing.T, envelope []byte) {
		last := append(binary.BigEndian.AppendUint32([]byte{1}, uint32(len(envelope))), envelope...)
		watcher := LoadWatcher{OnChange: func(bool) { t.Fatal("a repeated message counts as a change") }}
		watcher.OnMessage([][]byte{nil, nil, nil, last})
		watcher.OnMessage([][]byte{nil, nil, nil, last})
		if m, err := ParseMessage([][]byte{nil, nil, nil, last}); err == nil {
			checkList(t, m.Events)
		}
	})
}

func FuzzRecovery(f *testing.F) {
	r := recorded(f)
	for _, seed := range [][]byte{r.Dump, r.Events, r.TooNew, append([]byte("\x81\xa6Events\x81\xa1x"), bytes.Repeat([]byte{0x91}, 1000)...)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, response []byte) {
		found, err := ParseRecovery(response)
		if err != nil {
			return
		}
		checkList(t, found.Events)
		if b, err := new(Decoder).Decode(found.Dump); err == nil {
			checkEvents(t, b.Events)
		}
	})
}

func FuzzRequestPlane(f *testing.F) {
	r := recorded(f)
	f.Add(r.Query)
	f.Add(r.Response[bytes.Index(r.Response, []byte(`{"error"`))-messageHead:])
	f.Fuzz(func(t *testing.T, input []byte) {
		if data, err := readResponse(bytes.NewReader(input)); err == nil && !bytes.Contains(input, data) {
			t.Fatalf("the data %q is not from the input", data)
		}
		path, message, err := readFrame(nil, bytes.NewReader(input))
		if err != nil {
			return
		}
		if request, err := parseRequest(path, message); err == nil {
			if q, _ := ParseQuery(request, nil); len(q.Hashes) > len(input) || !request.replyTo.IsValid() {
				t.Fatalf("%d hashes, to %v", len(q.Hashes), request.replyTo)
			}
		}
	})
}
