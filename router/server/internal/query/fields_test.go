package query

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// A repeated field whose last value is null is absent, in every body that allows null for it.
func TestLastNullWins(t *testing.T) {
	values := []string{`"x"`, `1`, `true`, `{"strategy":"x"}`, `["x"]`, `[{"identifier":"x","offset":0,"length":1}]`}
	for _, b := range []Body{RegisterBody, UnregisterBody, QueryBody, QueryByHashBody, ExplainBody, ListenerBody} {
		for f := range numFields {
			if !b.nullable.has(f) {
				continue
			}
			accepted := false
			for _, value := range values {
				var q Request
				text := fmt.Sprintf(`{%q:%s,%[1]q:null}`, fieldNames[f], value)
				if b.parse(wire.NewJSON([]byte(text)), &q) != nil {
					continue
				}
				accepted = true
				if !reflect.DeepEqual(q, Request{}) {
					t.Errorf("%s reads as %+v", text, q)
				}
			}
			if !accepted {
				t.Errorf("no test value is valid for %s", fieldNames[f])
			}
		}
	}
}
