package query

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// FuzzQueryBody compares the parser of /query bodies with encoding/json. Every body that the parser accepts must
// be a JSON object with the same field values.
func FuzzQueryBody(f *testing.F) {
	for _, s := range []string{
		`{"token_ids":[1,2,3],"model_name":"m","routing_group":"g","lora_name":null,"cache_salt":"s"}`,
		`{"model":"m","token_ids":[],"block_size":16,"tenant_id":"t","instance_id":7}`, `{"token_ids":[1],"token_ids":[2, 3]}`,
		`{"model_name":"\u0061\n","unknown":{"a":[1,{}]},"lora_id":-1}`, `{"block_size":"x","model_name":"m"}`, `{"instance_id":"a"}`, `{"prefixes":true}`, `[]`,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		q := &Request{}
		err := QueryBody.parse(wire.NewJSON(data), q)
		var fields map[string]json.RawMessage
		stdErr := json.Unmarshal(data, &fields)
		if err != nil {
			return // table tests cover the errors; this checks only accepted bodies
		}
		if stdErr != nil || fields == nil {
			t.Fatalf("%q: taken, encoding/json says %v", data, stdErr)
		}
		for f, name := range fieldNames {
			raw, there := fields[name]
			there = there && QueryBody.accept.has(field(f))
			if QueryBody.mooncake.has(field(f)) && q.has(fModelName) {
				continue
			}
			if there && QueryBody.nullable.has(field(f)) && bytes.Equal(raw, []byte("null")) {
				there = false
			}
			if q.has(field(f)) != there {
				t.Fatalf("%q: %s present %v, want %v", data, name, q.has(field(f)), there)
			}
			if there {
				compareField(t, q, field(f), raw)
			}
		}
	})
}

func compareField(t *testing.T, q *Request, f field, raw json.RawMessage) {
	t.Helper()
	var s string
	var n int64
	var ids []uint32
	same := true
	switch f {
	case fModelName, fModelname, fModel:
		same = json.Unmarshal(raw, &s) == nil && s == q.models[f]
	case fRoutingGroup:
		same = json.Unmarshal(raw, &s) == nil && s == q.routingGroup
	case fTenant:
		same = json.Unmarshal(raw, &s) == nil && s == q.tenant
	case fLora:
		same = json.Unmarshal(raw, &s) == nil && s == q.lora
	case fCacheSalt:
		same = json.Unmarshal(raw, &s) == nil && s == q.cacheSalt
	case fBlockSize:
		same = json.Unmarshal(raw, &n) == nil && n == int64(q.blockSize)
	case fLoraID:
		same = json.Unmarshal(raw, &n) == nil && n == q.loraID
	case fPrefixes:
		same = string(raw) == strconv.FormatBool(q.prefixes)
	case fTokens:
		same = json.Unmarshal(raw, &ids) == nil && slices.Equal(ids, q.Tokens)
	case fInstance:
		if json.Unmarshal(raw, &s) != nil {
			s = string(raw)
		}
		same = s == q.Instance
	}
	if !same {
		t.Fatalf("%s: %s, read %+v", fieldNames[f], raw, q)
	}
}

func FuzzMultimodal(f *testing.F) {
	f.Add([]byte(`[{"identifier":"a","offset":1,"length":2},{"identifier":"b","offset":3,"length":9}]`))
	f.Add([]byte("\x91\x83\xaaidentifier\xa1a\xa6offset\x01\xa6length\x02"))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, v := range []wire.Value{wire.NewJSON(data), wire.NewMsgpack(data)} {
			spans, err := readMultimodal(v)
			if err != nil {
				continue
			}
			want := 0
			for _, s := range spans {
				for start := 0; start < 16; start += 4 {
					if s.Offset < start+5 && s.Offset+s.Length > start {
						want++
					}
				}
			}
			content := blockhash.Content{Tokens: make([]uint32, 17), BlockSize: 4, Window: 5}
			if got := len(content.WithSpans(spans).Multimodal); got != want {
				t.Fatalf("%v: %d items in blocks, want %d", spans, got, want)
			}
		}
	})
}

func packed(object, integers string) []byte {
	return append(binary.LittleEndian.AppendUint32(nil, uint32(len(object))), object+integers...)
}

// A packed body that parses means the same as the JSON body with its tokens.
func FuzzPackedBody(f *testing.F) {
	f.Add(packed(`{"model_name":"m","top_k":3,"prefixes":true}`, "abcd\xff\xff\xff\xff"))
	f.Add(packed(`{"token_ids":[7]}`, ""))
	f.Add([]byte("\xff\xff\xff\xff{}"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		var got, want Request
		if QueryBody.parsePacked(raw, &got) != nil {
			return
		}
		end := 4 + binary.LittleEndian.Uint32(raw)
		tokens := make([]uint32, len(raw[end:])/4)
		_, decodeErr := binary.Decode(raw[end:], binary.LittleEndian, tokens)
		list, _ := json.Marshal(map[string]any{"token_ids": tokens})
		for _, object := range [][]byte{raw[4:end], list} {
			if err := QueryBody.parse(wire.NewJSON(object), &want); err != nil || decodeErr != nil && len(tokens) > 0 {
				t.Fatal(err, decodeErr)
			}
		}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("packed %+v, as JSON %+v", got, want)
		}
	})
}
