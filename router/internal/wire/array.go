package wire

// Array implements Value.
func (j *JSON) Array(element func() error) error {
	if j.peek() != '[' {
		return j.expect('[', "an array")
	}
	done, err := j.beginArray()
	for more := !done; more && err == nil; {
		if err = element(); err == nil {
			more, err = j.nextElement()
		}
	}
	return err
}

// Array implements Value.
func (m *Msgpack) Array(element func() error) error {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return err
	}
	if h.kind != kindArray {
		return m.mistyped(start, h, "an array")
	}
	if err := m.enter(); err != nil {
		return err
	}
	for range h.length {
		if err := element(); err != nil {
			return err
		}
	}
	m.depth--
	return nil
}
