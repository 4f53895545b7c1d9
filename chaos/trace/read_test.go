package trace

import (
	"reflect"
	"testing"
)

func TestReadAcceptsBOMAndWholeFloats(t *testing.T) {
	const plain = `{"timestamp":0,"input_length":16,"hash_ids":[7],"session_id":3}` + "\n"
	const floats = `{"timestamp":0.0,"input_length":16.0,"hash_ids":[7.0],"session_id":3.0}` + "\r\n"
	if got, want := read(t, "\ufeff"+floats+plain), read(t, plain+plain); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
