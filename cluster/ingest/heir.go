package ingest

import (
	"sync"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
)

// heir is the response to an adoption. Its translator is built outside the loop, whose other streams would
// otherwise wait for millions of blocks.
type heir struct {
	Inheritance
	err         error // of the adoption
	invalid     error // why no translator could be built
	kept, loose int   // see translate.Heir.Inherit
}

// heirs holds the translators that are on their way to a loop, which may stop first. It is safe for concurrent use.
type heirs struct {
	building    sync.RWMutex // read-locked by newHeir; guards closed
	closed      bool
	translators sync.Map // *heir to translate.Interface
}

func (m *Manager) newHeir(cfg translate.Config, in Inheritance, err error) *heir {
	h := &heir{Inheritance: in, err: err, invalid: translate.ErrInherit}
	m.heirs.building.RLock()
	defer m.heirs.building.RUnlock()
	if err != nil || m.heirs.closed {
		return h
	}
	tr := m.deps.NewTranslator(cfg)
	if tr, ok := tr.(translate.Heir); ok {
		h.kept, h.loose, h.invalid = tr.Inherit(in.Parts)
	}
	m.heirs.translators.Store(h, tr)
	return h
}

// take returns the translator of h at the first call, and nil afterwards.
func (all *heirs) take(h *heir) translate.Interface {
	stored, _ := all.translators.LoadAndDelete(h)
	tr, _ := stored.(translate.Interface)
	return tr
}

// discard closes the translator of h, unless it was taken.
func (all *heirs) discard(h *heir) {
	if tr, ok := all.take(h).(interface{ Close() }); ok {
		tr.Close()
	}
}

func (all *heirs) close() {
	all.building.Lock()
	defer all.building.Unlock()
	all.closed = true
	for h := range all.translators.Range {
		all.discard(h.(*heir))
	}
}
