package ingest

import (
	"reflect"
	"testing"
)

// addGrowth reads the counters as an array of words.
func TestCountersAreWords(t *testing.T) {
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Struct:
			for i := range typ.NumField() {
				check(typ.Field(i).Type)
			}
		case reflect.Array:
			check(typ.Elem())
		case reflect.Uint64:
		default:
			t.Errorf("a counter has type %v", typ)
		}
	}
	check(reflect.TypeFor[SourceCounters]())
	check(reflect.TypeFor[RankCounters]())
}
