package mockdynamo

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// recorded returns the recording, and the listing of a mock worker that stands for its rank.
func recorded(t *testing.T) (r Recording, l Listing) {
	data, err := os.ReadFile("../../../transport/dynamo/testdata/recording.json")
	must(t, err)
	must(t, json.Unmarshal(data, &r))
	l = Listing{Namespace: "dynamo", Model: "tiny", BlockSize: 16}
	for _, raw := range r.Records {
		switch record := gjson.ParseBytes(raw); record.Get("type").Str {
		case "EventSource":
			l.Worker, l.Publisher = record.Get("metadata.worker.worker_id").Uint(), record.Get("publisher_id").Uint()
			l.Recovery, _, _ = strings.Cut(record.Get("metadata.recovery_target.transport.tcp").Str, "/")
		case "EventChannel":
			l.Endpoint = record.Get("transport.config.endpoint").Str
		}
	}
	return r, l
}

func eventsOf(t *testing.T, list dynamo.Events) (out []Event) {
	for d := new(dynamo.Decoder); list.Len() > 0; {
		next, err := d.Next(&list)
		must(t, err)
		ev := next.Batch.Events[0]
		locals := *cmp.Or(ev.Locals, new([]uint64))
		out = append(out, Event{Kind: ev.Kind, Tier: ev.Tier, HasParent: ev.HasParent, Parent: ev.Parent, Hashes: ev.Hashes, Locals: locals})
	}
	return out
}

// The mock leaves out start_position, which the index does not read. Dynamo sets it in lower tiers.
var startPosition = regexp.MustCompile(`start_position[\x00-\x7f]`)

func same(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if want = startPosition.ReplaceAllLiteral(want, []byte("start_position\xc0")); !bytes.Equal(got, want) {
		t.Errorf("%s:\ngot  %q\nwant %q", what, got, want)
	}
}

func TestBytesEqualThoseOfDynamo(t *testing.T) {
	r, l := recorded(t)
	all, err := dynamo.ParseRecovery(r.Events)
	must(t, err)
	rank := NewRank(l.Identity, 1024)
	rank.Record(eventsOf(t, all.Events)...)
	same(t, "events", rank.Recover(nil, dynamo.RecoveryRequest(l.Worker, 0, 1)), r.Events)
	same(t, "too new", rank.Recover(nil, dynamo.RecoveryRequest(l.Worker, 0, 1000)), r.TooNew)
	dump := rank.Recover(nil, dynamo.RecoveryRequest(l.Worker, 0, 0))
	same(t, "start of a dump", dump[:18], r.Dump[:18])
	same(t, "end of a dump", dump[len(dump)-31:], r.Dump[len(r.Dump)-31:])

	for _, frames := range r.Messages {
		m, err := dynamo.ParseMessage(frames)
		must(t, err)
		peek := m.Events
		first, err := new(dynamo.Decoder).Next(&peek)
		must(t, err)
		var encoded []byte
		for i, ev := range eventsOf(t, m.Events) {
			encoded = l.AppendEvent(encoded, first.ID+uint64(i), ev)
		}
		ours := l.Message(binary.BigEndian.Uint64(frames[2]), time.UnixMilli(int64(m.Time*1000+0.5)), m.Events.Len(), encoded)
		same(t, "message", bytes.Join(ours, []byte("|")), bytes.Join(frames, []byte("|")))
	}

	query := Query("tiny", blockhash.Content{Tokens: r.Tokens, BlockSize: 16, Window: 16}.AppendLocals(nil, blockhash.Seed))
	same(t, "query", query, r.Query[len(r.Query)-len(query):])
}

// missing returns the path of a value that want lacks.
func missing(path string, got, want gjson.Result) string {
	if !got.IsObject() {
		if got.Raw != want.Raw {
			return fmt.Sprintf("%s: got %s, want %s", path, got.Raw, want.Raw)
		}
		return ""
	}
	for key, value := range got.Map() {
		if text := missing(path+"."+key, value, want.Get(key)); text != "" {
			return text
		}
	}
	return ""
}

func TestRecordsAreSubsetsOfThoseOfDynamo(t *testing.T) {
	r, l := recorded(t)
	for key, record := range l.Records() {
		if strings.HasPrefix(key, "instances/") { // only Dynamo's own router reads it
			continue
		}
		ours, err := json.Marshal(record)
		must(t, err)
		if text := missing(key, gjson.ParseBytes(ours), gjson.ParseBytes(r.Records[File("", key)])); text != "" {
			t.Error(text)
		}
	}
}
