package transfer

// Contact is a new ingest node's connectivity to another owner of a slot, at the time it adopts the slot.
type Contact struct {
	Fenced    bool // the owner has responded to the fence
	Alive     bool // according to gossip
	Connected bool // a session to the owner accepts messages
}

// Told reports whether the owner is sent the messages that carry its replicas into the new epoch or take them out
// of sync. An owner that seems dead is sent nothing, so the acknowledgements of its session prove nothing.
func (c Contact) Told() bool { return c.Connected && (c.Fenced || c.Alive) }

// Hold delays a new ingest node's acknowledgements for one owner that may still read replicas of
// the previous epoch. The zero Hold delays nothing.
type Hold struct {
	Told     bool  // the hold ends when the owner acknowledges what it was sent at the adoption
	Handover bool  // the handover has not ended, so the lease in Until has not started
	Until    int64 // by this time, the owner has either lost its lease or seen a view that ends those reads
}

// Hold returns the hold for an owner. A fence stops its reads, except during a released handover
// (rule H3). lease is in the unit of now, and positive.
func (c Contact) Hold(released bool, now, lease int64) Hold {
	if c.Fenced && !released {
		return Hold{}
	}
	return Hold{Told: c.Told(), Handover: released, Until: now + lease}
}

// Next returns the hold at a later time. acked is true if the owner's session has acknowledged everything that
// was sent up to the adoption.
func (h Hold) Next(acked, released bool, now, lease int64) Hold {
	switch {
	case h.Told && acked, !h.Handover && now >= h.Until:
		return Hold{}
	case h.Handover:
		h.Handover, h.Until = released, now+lease
	}
	return h
}
