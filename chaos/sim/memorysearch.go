package sim

import (
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// mention is a string in the memory of a node.
type mention struct {
	text string
	path []string // the fields that lead to it, such as "receive.Owner.table"
}

// searchMemory visits all that a value can reach, so that a new table is checked without being listed. It cannot see
// into closures, channels and the stacks of goroutines. Nothing else may run meanwhile.
func searchMemory(root any, matches func(string) bool) *memorySearch {
	s := &memorySearch{matches: matches, seen: map[visited]bool{}, entries: map[string]int{}}
	s.visit(reflect.ValueOf(root))
	return s
}

type memorySearch struct {
	matches func(string) bool
	seen    map[visited]bool
	path    []string

	found   []mention      // the strings that match
	entries map[string]int // by field, the objects and map entries that it holds
}

// keptOnPurpose has the fields that the search skips, and what bounds each.
var keptOnPurpose = map[string]string{
	"state.State.removed":     "the latest removals, whose processes must not rejoin",
	"state.View.Removed":      "the same",
	"state.State.results":     "the latest commands, so that a retry is applied once",
	"member.sizeCollector.mu": "one measurement with its time, which the next request for sizes replaces",
	"send.peer.name":          "one record for each name that a member has had, because its counters must not fall",
	"send.peers.mu":           "the same records by name",
	"send.session.id":         "a slot's latest session with each of those",
}

type visited struct {
	at  unsafe.Pointer
	typ reflect.Type
}

const module = "github.com/kvcluster/kvcluster/"

// belongsToNode excludes the fakes, which know the whole world, and the libraries.
func belongsToNode(t reflect.Type) bool {
	name, ours := strings.CutPrefix(t.PkgPath(), module)
	if !ours {
		return t.PkgPath() == "" || strings.HasSuffix(t.PkgPath(), "/btree")
	}
	return !slices.Contains([]string{"chaos/sim", "transport/transporttest", "cluster/disk/disktest"}, name)
}

func (s *memorySearch) visit(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if s.matches(v.String()) {
			s.found = append(s.found, mention{v.String(), slices.Clone(s.path)})
		}
	case reflect.Interface:
		s.visit(v.Elem())
	case reflect.Pointer:
		if s.isNew(v) {
			s.count()
			s.visit(v.Elem())
		}
	case reflect.Map:
		if s.isNew(v) {
			for key, value := range v.Seq2() {
				s.count()
				s.visit(key)
				s.visit(value)
			}
		}
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() > reflect.Complex128 { // not numbers
			for i := range v.Len() {
				s.visit(v.Index(i))
			}
		}
	case reflect.Struct:
		s.visitStruct(v)
	}
}

func (s *memorySearch) count() {
	if len(s.path) > 0 {
		s.entries[s.path[len(s.path)-1]]++
	}
}

func (s *memorySearch) isNew(v reflect.Value) bool {
	key := visited{v.UnsafePointer(), v.Type()}
	known := s.seen[key]
	s.seen[key] = true
	return !known && !v.IsNil()
}

func (s *memorySearch) visitStruct(v reflect.Value) {
	t := v.Type()
	switch {
	case t == reflect.TypeFor[sync.Map]():
		for key, value := range (*sync.Map)(v.Addr().UnsafePointer()).Range {
			s.count()
			s.visit(reflect.ValueOf(key))
			s.visit(reflect.ValueOf(value))
		}
	case t == reflect.TypeFor[atomic.Value]():
		s.visit(reflect.ValueOf((*atomic.Value)(v.Addr().UnsafePointer()).Load()))
	case t.PkgPath() == "sync/atomic" && strings.HasPrefix(t.Name(), "Pointer["):
		s.visit(reflect.NewAt(t, v.Addr().UnsafePointer()).MethodByName("Load").Call(nil)[0])
	case belongsToNode(t):
		for i := range t.NumField() {
			field := t.Field(i).Name
			if name, _, _ := strings.Cut(t.Name(), "["); name != "" {
				field = path.Base(t.PkgPath()) + "." + name + "." + field
			}
			if keptOnPurpose[field] != "" {
				continue
			}
			s.path = append(s.path, field)
			s.visit(v.Field(i))
			s.path = s.path[:len(s.path)-1]
		}
	}
}
