package registry

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// take applies a table's changes to the instance IDs by key.
func take(t *testing.T, table *Table, ids map[Key]uint64) map[Key]uint64 {
	_, changes := table.Take()
	for key, c := range changes {
		if id, had := ids[key]; had != (c.Old != nil) || had && c.Old.InstanceID != id {
			t.Fatalf("%v changes from %v, but was %d", key, c.Old, id)
		}
		delete(ids, key)
		if c.New != nil {
			ids[key] = c.New.InstanceID
		}
	}
	return ids
}

func TestHostsFollowTheRecords(t *testing.T) {
	table := NewTable()
	endpoint, channel := Key{Name: "endpoint"}, Key{Name: "channel"}
	at := func(address string) *Record {
		return &Record{Transport: Transport{TCP: address + "/7/kv_indexer_query"}}
	}
	for i, step := range []struct {
		records map[Key]*Record
		want    []string
	}{
		{map[Key]*Record{channel: parse([]byte(`{"transport":{"kind":"Zmq","config":{"endpoint":"tcp://192.0.2.1:5"}}}`))}, []string{"192.0.2.1"}},
		{map[Key]*Record{endpoint: at("192.0.2.1:6")}, []string{"192.0.2.1"}},
		{map[Key]*Record{channel: nil}, []string{"192.0.2.1"}},
		{map[Key]*Record{endpoint: at("[2001:db8::1]:6")}, []string{"2001:db8::1"}},
		{map[Key]*Record{endpoint: at("name:6")}, nil},
	} {
		table.update(step.records)
		for _, host := range []string{"192.0.2.1", "2001:db8::1"} {
			if got := table.HasHost(netip.MustParseAddr(host)); got != slices.Contains(step.want, host) {
				t.Errorf("step %d: HasHost(%s) = %v", i, host, got)
			}
		}
	}
}

func TestFileChangesAddUpToTheDirectory(t *testing.T) {
	for name, n := range map[string]notifier{"watched": newNotifier(), "polled": {}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			random, f, table := rand.New(rand.NewPCG(1, 1)), &files{root: t.TempDir()}, NewTable()
			go f.follow(t.Context(), table, n)
			got, want := map[Key]uint64{}, map[Key]uint64{}
			for step := range uint64(200) {
				key, r := Key{Bucket: "mdc", Name: fmt.Sprint("a/", random.IntN(10))}, &Record{Type: Endpoint, InstanceID: step}
				var err error
				switch {
				case step == 55:
					err = os.RemoveAll(filepath.Dir(f.path(key)))
					clear(want)
				case step == 155:
					err = os.Rename(f.root+"/v1", f.root+"/old")
					clear(want)
				case random.IntN(3) == 0:
					err = remove(f.path(key))
					delete(want, key)
				default:
					want[key], err = step, write(f.path(key), r)
				}
				if err != nil {
					t.Fatal(err)
				}
				for began := time.Now(); step%20 == 19 && !maps.Equal(take(t, table, got), want); time.Sleep(time.Millisecond) {
					if time.Since(began) > time.Minute {
						t.Fatalf("step %d: got %v, want %v", step, got, want)
					}
				}
			}
		})
	}
}

func TestKubernetesChangesAddUpToAList(t *testing.T) {
	random, k, table, got := rand.New(rand.NewPCG(1, 1)), new(kubernetes), NewTable(), map[Key]uint64{}
	pick := func(n int) string { return fmt.Sprint(random.IntN(n)) }
	resources, readyIn := map[string]resource{}, map[string][]owner{}
	k.reset(maps.Clone(resources), maps.Clone(readyIn))
	for step := range uint64(1000) {
		name, r, ready := pick(4), resource{pick(2), map[Key]*Record{}}, []owner(nil)
		for range random.IntN(4) {
			r.records[Key{Resource: name, Name: pick(3)}] = &Record{InstanceID: step, Endpoint: []string{"", PresenceEndpoint}[random.IntN(2)]}
			ready = append(ready, owner{pick(4), pick(2)})
		}
		if random.IntN(2) == 0 {
			resources[name] = r
			k.setResource(table, name, r)
		} else {
			readyIn[name] = ready
			k.setReady(table, name, ready)
		}
		want, owners := map[Key]uint64{}, slices.Concat(slices.Collect(maps.Values(readyIn))...)
		for name, r := range resources {
			for key, record := range r.records {
				if record.Endpoint == PresenceEndpoint || slices.Contains(owners, owner{name, r.podUID}) {
					want[key] = record.InstanceID
				}
			}
		}
		if step%100 == 0 {
			table.replace(k.reset(maps.Clone(resources), maps.Clone(readyIn)), time.Now())
		}
		if step%2 == 0 && !maps.Equal(take(t, table, got), want) {
			t.Fatalf("step %d: got %v, want %v", step, got, want)
		}
	}
}

func FuzzNotifications(f *testing.F) {
	f.Add(make([]byte, 16))
	f.Add([]byte("\x01\x00\x00\x00maskcook\x04\x00\x00\x00ab\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if got := parseNotifications(b); (len(got.names) > 0) != (len(b) >= 16) {
			t.Errorf("%d bytes give %v", len(b), got)
		}
	})
}
