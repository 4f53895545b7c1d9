package api

import (
	"reflect"
	"testing"
)

func FuzzOwnerHint(f *testing.F) {
	f.Add(OwnerHint{Partitions: 256, Partition: 7, Group: 1, BlockSize: 16, Owners: []string{"a&b", "c\n"}}.String())
	f.Add("partitions=0&partition=0&group=0&block_size=1")
	f.Fuzz(func(t *testing.T, header string) {
		hint, ok := ParseOwnerHint(header)
		if !ok {
			return
		}
		if again, ok := ParseOwnerHint(hint.String()); !ok || !reflect.DeepEqual(again, hint) || hint.Partitions == 0 {
			t.Errorf("%q gives %+v, and then %+v", header, hint, again)
		}
	})
}
