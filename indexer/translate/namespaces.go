package translate

import "github.com/kvcluster/kvcluster/indexer/blockhash"

// namespaceTable interns namespaces as small integers. An entry is freed when its last reference is released.
type namespaceTable struct {
	list  []namespace             // by number
	byKey map[namespaceKey]uint32 // number of each live entry
	free  []uint32                // unused numbers
}

// namespaceKey identifies a namespace by the hashes of its LoRA name and salt (blockhash.Namespace). Runs
// carry it as the note of their indexer.Mark. It is zero for the unnamed namespace, which therefore needs no
// note.
type namespaceKey struct{ lora, salt uint64 }

type namespace struct {
	namespaceKey
	seed uint64 // seed of the local hashes
	runs int    // references, mostly from runs
}

// init interns the default namespace, for root stores that name none. It has number 0 and is never freed.
func (s *namespaceTable) init(lora, salt string) {
	s.byKey = map[namespaceKey]uint32{}
	s.hold(s.intern(lora, salt))
}

// intern returns the number of a namespace, and adds it if needed. It takes no reference; see hold.
func (s *namespaceTable) intern(lora, salt string) uint32 {
	var k namespaceKey
	k.lora, k.salt = blockhash.Namespace(lora, salt)
	return s.internKey(k)
}

func (s *namespaceTable) internKey(k namespaceKey) uint32 {
	if i, ok := s.byKey[k]; ok {
		return i
	}
	var i uint32
	if n := len(s.free); n > 0 {
		i = s.free[n-1]
		s.free = s.free[:n-1]
	} else {
		i = uint32(len(s.list))
		s.list = append(s.list, namespace{})
	}
	s.list[i] = namespace{namespaceKey: k, seed: blockhash.Seed + k.lora + k.salt}
	s.byKey[k] = i
	return i
}

func (s *namespaceTable) seed(ns uint32) uint64 { return s.list[ns].seed }

// note returns the namespace as a run's indexer.Mark stores it, so that an heir can restore it.
func (s *namespaceTable) note(ns uint32) [2]uint64 {
	k := s.list[ns].namespaceKey
	return [2]uint64{k.lora, k.salt}
}

// tag returns the path tag of the namespace's root.
func (s *namespaceTable) tag(ns uint32) uint16 {
	return uint16(s.list[ns].seed * 0xff51afd7ed558ccd >> 48)
}

// hold takes a reference to a namespace, and returns its number.
func (s *namespaceTable) hold(ns uint32) uint32 {
	s.list[ns].runs++
	return ns
}

func (s *namespaceTable) release(ns uint32) {
	s.list[ns].runs--
	if s.list[ns].runs == 0 {
		delete(s.byKey, s.list[ns].namespaceKey)
		s.list[ns] = namespace{}
		s.free = append(s.free, ns)
	}
}

// agrees reports whether an event's LoRA name and salt match namespace ns. An empty string matches anything.
func (s *namespaceTable) agrees(ns uint32, lora, salt string) bool {
	if lora == "" && salt == "" {
		return true
	}
	loraHash, saltHash := blockhash.Namespace(lora, salt)
	if lora != "" && loraHash != s.list[ns].lora {
		return false
	}
	return salt == "" || saltHash == s.list[ns].salt
}

// differ reports whether a and b are both non-empty and different.
func differ(a, b string) bool { return a != "" && b != "" && a != b }
