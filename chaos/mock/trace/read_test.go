package trace

import (
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestReadAcceptsBOMAndWholeFloats(t *testing.T) {
	const plain = `{"timestamp":0,"input_length":16,"hash_ids":[7],"session_id":3}` + "\n"
	const floats = `{"timestamp":0.0,"input_length":16.0,"hash_ids":[7.0],"session_id":3.0}` + "\r\n"
	if got, want := read(t, "\ufeff"+floats+plain), read(t, plain+plain); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestReadStartsAtTheFirstRequest(t *testing.T) {
	tr := read(t, `{"timestamp":1700000000101,"input_length":1,"hash_ids":[1]}
{"timestamp":1700000000000,"input_length":1,"hash_ids":[1]}`)
	if a, b := tr.Requests[0].Time, tr.Requests[1].Time; a != 101*time.Millisecond || b != 0 {
		t.Errorf("times %v and %v, want 101ms and 0s", a, b)
	}
}

func TestReadRefusesWhatWouldPlayWrongly(t *testing.T) {
	for row, want := range map[string]string{
		`{"timestamp":0,"input_length":1024,"block_hashes":[1,2]}`:       "hash_ids is missing",
		`{"timestamp":0,"input_length":48,"hash_ids":[1,2,3]}`:           "3 hash_ids for an input_length of 48",
		`{"timestamp":0,"input_length":2048,"hash_ids":[1,2]}`:           "covers less than input_length in 1 of 1 rows",
		`{"timestamp":1700000000.5,"input_length":1,"hash_ids":[1]}`:     "Unix time in seconds",
		`{"timestamp":1700000000000000,"input_length":1,"hash_ids":[1]}`: "are milliseconds",
	} {
		if _, err := Read(strings.NewReader(row)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", row, err, want)
		}
	}
}
