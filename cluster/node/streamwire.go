package node

import (
	"bytes"
	"errors"
	"reflect"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/server"
)

var streamFields = slices.DeleteFunc(reflect.VisibleFields(reflect.TypeFor[server.StreamStatus]()), func(f reflect.StructField) bool { return !f.IsExported() })

// encodeStreams writes msgpack maps without the empty fields, which most are. The encoder's
// own SetOmitEmpty allocates for every field.
func encodeStreams(streams []server.StreamStatus) ([]byte, error) {
	var out bytes.Buffer
	out.Grow(256 * len(streams))
	e := msgpack.NewEncoder(&out)
	e.UseCompactInts(true)
	err := e.EncodeArrayLen(len(streams))
	var set []*reflect.StructField
	for i := range streams {
		stream := reflect.ValueOf(&streams[i]).Elem()
		set = set[:0]
		for j := range streamFields {
			if v := stream.Field(streamFields[j].Index[0]); !v.IsZero() && (v.Kind() != reflect.Map || v.Len() > 0) {
				set = append(set, &streamFields[j])
			}
		}
		err = errors.Join(err, e.EncodeMapLen(len(set)))
		for _, f := range set {
			err = errors.Join(err, e.EncodeString(f.Tag.Get("msgpack")), e.EncodeValue(stream.Field(f.Index[0])))
		}
	}
	return out.Bytes(), err
}
