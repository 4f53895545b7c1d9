package protocol

// stream is the n batches that an engine has published. Bit i of stores or removes is set if batch i stores
// or removes the modeled block. Other batches concern other blocks.
type stream struct{ n, stores, removes uint8 }

const (
	removes = 0
	stores  = 1
	others  = 2
)

var actions = [...]string{"removes", "stores", "does other things"}

func (s stream) publish(action uint8) stream {
	switch action {
	case stores:
		s.stores |= 1 << s.n
	case removes:
		s.removes |= 1 << s.n
	}
	s.n++
	return s
}

// after returns whether the block is held after batch i, given whether it was held before.
func (s stream) after(i, before uint8) uint8 {
	return before&^(s.removes>>i) | s.stores>>i&1
}

// last returns whether the block is held after all batches.
func (s stream) last() uint8 {
	held := uint8(0)
	for i := range s.n {
		held = s.after(i, held)
	}
	return held
}

// held reports whether a store in the first limit batches has no later removal in the first end batches.
func (s stream) held(limit, end uint8) bool {
	gone := s.removes & (1<<end - 1)
	for i := range min(limit, s.n) {
		if s.stores>>i&1 == 1 && gone>>(i+1) == 0 {
			return true
		}
	}
	return false
}

// query is one read of the block.
type query struct {
	phase uint8 // 0 before it starts, then started, responded, checked
	acked uint8 // number of batches that were acknowledged at its start
	got   uint8 // 1 if the response counts the block
}

const (
	started   = 1
	responded = 2
	checked   = 3
)

// check compares a response with the envelope (I5). The response may count the block only if a store has no
// acknowledged removal, and must count it if an acknowledged store has no removal.
func (q query) check(s stream) Fault {
	switch {
	case q.phase != responded:
	case q.got == 1 && !s.held(s.n, min(q.acked, s.n)):
		return Over
	case q.got == 0 && s.held(q.acked, s.n):
		return Under
	}
	return None
}

// message is a link message, packed as kind (2 bits), epoch (1 bit) and the payload of its kind.
type message uint8

const (
	kindOp     = 0 // batch index (4 bits)
	kindFence  = 1 // token (2 bits), then 2 unused bits
	kindResync = 2 // value (1 bit), token (2 bits), cursor (2 bits)
)

func opMessage(epoch, i uint8) message        { return message(kindOp<<6 | epoch<<5 | i) }
func fenceMessage(epoch, token uint8) message { return message(kindFence<<6 | epoch<<5 | token<<2) }
func resyncMessage(epoch, value, token, cursor uint8) message {
	return message(kindResync<<6 | epoch<<5 | value<<4 | token<<2 | cursor)
}

func (m message) kind() uint8   { return uint8(m >> 6) }
func (m message) epoch() uint8  { return uint8(m >> 5 & 1) }
func (m message) index() uint8  { return uint8(m & 15) }
func (m message) value() uint8  { return uint8(m >> 4 & 1) }
func (m message) token() uint8  { return uint8(m >> 2 & 3) }
func (m message) cursor() uint8 { return uint8(m & 3) }

// link is a FIFO queue of messages in flight.
type link struct {
	n   uint8
	all [11]message
}

func (l link) send(m message) link {
	l.all[l.n] = m
	l.n++
	return l
}

// ops sends the batches in [from, to).
func (l link) ops(epoch, from, to uint8) link {
	for i := from; i < to; i++ {
		l = l.send(opMessage(epoch, i))
	}
	return l
}

// receive returns the first message and the link without it.
func (l link) receive() (message, link) {
	m := l.all[0]
	copy(l.all[:], l.all[1:])
	l.all[len(l.all)-1] = 0
	l.n--
	return m, l
}

// dump is a replica's content in flight from the source to the ingest node. It exists if some is 1.
type dump struct{ some, epoch, token, value, cursor uint8 }
