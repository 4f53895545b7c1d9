package node

import (
	"reflect"
	"slices"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/server"
)

func TestEncodeStreamsKeepsEveryField(t *testing.T) {
	streamFields := slices.DeleteFunc(reflect.VisibleFields(reflect.TypeFor[server.StreamStatus]()), func(f reflect.StructField) bool { return !f.IsExported() })
	streams := make([]server.StreamStatus, 1+len(streamFields)) // the last one stays empty
	for i, f := range streamFields {
		switch v := reflect.ValueOf(&streams[i]).Elem().FieldByName(f.Name); {
		case v.CanInt():
			v.SetInt(-1)
		case v.CanUint():
			v.SetUint(1 << 20)
		case v.Kind() == reflect.String:
			v.SetString("text")
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.Kind() == reflect.Array:
			v.Index(1).SetUint(7)
		case v.Kind() == reflect.Slice:
			v.Set(reflect.ValueOf([]string{"warning"}))
		default:
			v.Set(reflect.ValueOf(map[string]uint64{"reason": 3}))
		}
	}
	raw, err := encodeStreams(streams)
	if err != nil {
		t.Fatal(err)
	}
	var got []server.StreamStatus
	if err := msgpack.Unmarshal(raw, &got); err != nil || !reflect.DeepEqual(got, streams) {
		t.Fatalf("decoded %+v, error %v; want %+v", got, err, streams)
	}
}
