package state

// Quarantine limits the work of a member that could not keep up. The zero value limits nothing.
type Quarantine struct {
	Cause string `msgpack:"Cause"` // "cpu", "network" or "disk"
	// Step is how far the member has returned. At 0 it gives up everything, and at 1 it holds replicas again. Each
	// further step adds a quarter of its share of the streams.
	Step uint8 `msgpack:"Step"`
}

// lastQuarantineStep precedes the full share.
const lastQuarantineStep = 4

// IsZero reports that the member is not quarantined. It also lets the encoder omit the field.
func (q Quarantine) IsZero() bool { return q.Cause == "" }

// Isolated reports whether the member must give up its streams and replicas.
func (q Quarantine) Isolated() bool { return !q.IsZero() && q.Step == 0 }

// Share returns the part of its share of the streams that the member may have.
func (q Quarantine) Share() float64 {
	if q.IsZero() {
		return 1
	}
	return float64(max(q.Step, 1)-1) / lastQuarantineStep
}

// Next returns the following step of the return.
func (q Quarantine) Next() Quarantine {
	if q.Step >= lastQuarantineStep {
		return Quarantine{}
	}
	return Quarantine{q.Cause, q.Step + 1}
}

// SetQuarantine replaces Member.Quarantine and Member.Reduced. It applies only to the process with boot ID Boot.
type SetQuarantine struct {
	Member  string     `msgpack:"Member"`
	Boot    uint64     `msgpack:"Boot"`
	To      Quarantine `msgpack:"To"`
	Reduced uint8      `msgpack:"Reduced,omitempty"` // ignored before Protocol11
}

func (s *State) setQuarantine(c SetQuarantine) error {
	m, err := s.targetMember(c.Member, []uint64{c.Boot})
	if err != nil {
		return err
	}
	if s.supports(Protocol11) {
		m.Reduced = c.Reduced
	}
	m.Quarantine = c.To
	if c.To.Isolated() {
		s.cancelOffersTo(m.Name)
		s.abortImpossibleJobs(m.Name)
	}
	return nil
}
