package stream

import (
	"sync"

	"github.com/kvcluster/kvcluster/indexer/translate"
)

// heir is the response to an adoption. Its translator is built outside the loop, whose other streams would
// otherwise wait for millions of blocks.
type heir struct {
	Inheritance
	translator  *translate.Translator // use heirs.take
	err         error                 // of the adoption
	invalid     error                 // why no translator could be built
	kept, loose int                   // see translate.Translator.Inherit
}

// heirs holds the translators that are on their way to a loop, which may stop first. It is safe for concurrent use.
type heirs struct {
	building sync.RWMutex // read-locked by newHeir; guards closed
	closed   bool
	untaken  sync.Map // set of *heir
}

func (m *Manager) newHeir(cfg translate.Config, in Inheritance, err error) *heir {
	h := &heir{Inheritance: in, err: err, invalid: translate.ErrInherit}
	m.heirs.building.RLock()
	defer m.heirs.building.RUnlock()
	if err != nil || m.heirs.closed {
		return h
	}
	h.translator = translate.New(cfg)
	h.kept, h.loose, h.invalid = h.translator.Inherit(in.Parts)
	m.heirs.untaken.Store(h, struct{}{})
	return h
}

// take returns the translator of h at the first call, and nil afterwards.
func (all *heirs) take(h *heir) *translate.Translator {
	if _, first := all.untaken.LoadAndDelete(h); first {
		return h.translator
	}
	return nil
}

// discard closes the translator of h, unless it was taken.
func (all *heirs) discard(h *heir) {
	if tr := all.take(h); tr != nil {
		tr.Close()
	}
}

func (all *heirs) close() {
	all.building.Lock()
	defer all.building.Unlock()
	all.closed = true
	for h := range all.untaken.Range {
		all.discard(h.(*heir))
	}
}
