package enginemodel

import "slices"

// Adapters is the LoRA adapters that an engine has loaded. Adapter 0 is the base model, which needs no slot.
type Adapters struct {
	Slots int // 0 = any number

	loaded []adapter // least recently used first
}

type adapter struct{ id, users int }

func (a adapter) idle() bool { return a.users == 0 }

func (a *Adapters) find(id int) int {
	return slices.IndexFunc(a.loaded, func(x adapter) bool { return x.id == id })
}

// Full reports whether loading an adapter displaces another.
func (a *Adapters) Full() bool { return a.Slots > 0 && len(a.loaded) >= a.Slots }

// Loaded reports whether an adapter can be used without loading it.
func (a *Adapters) Loaded(id int) bool { return id == 0 || a.find(id) >= 0 }

// Blocked reports whether other adapters are in use in all slots.
func (a *Adapters) Blocked(id int) bool {
	return !a.Loaded(id) && a.Full() && !slices.ContainsFunc(a.loaded, adapter.idle)
}

// Use adds a user of an adapter. A blocked one exceeds the slots until another is released.
func (a *Adapters) Use(id int) {
	if id == 0 {
		return
	}
	used := adapter{id: id}
	if i := a.find(id); i >= 0 {
		used = a.loaded[i]
		a.loaded = slices.Delete(a.loaded, i, i+1)
	}
	used.users++
	a.loaded = append(a.loaded, used)
	a.evict()
}

// Release ends one Use.
func (a *Adapters) Release(id int) {
	if id != 0 {
		a.loaded[a.find(id)].users--
		a.evict()
	}
}

// evict drops the least recently used idle adapter, if there is one too many.
func (a *Adapters) evict() {
	if a.Slots == 0 || len(a.loaded) <= a.Slots {
		return
	}
	if i := slices.IndexFunc(a.loaded, adapter.idle); i >= 0 {
		a.loaded = slices.Delete(a.loaded, i, i+1)
	}
}
